// Measures test clusters for `make bench SUITE=test-clusters`: Corten's assets beside etcd and kube-apiserver under the
// real envtest, and the commands of `corten test`. Nothing here passes or fails, but a request that fails ends the run.
//
// Invariant: the implementations take turns, and only one of them has processes at any time. So the servers that are
// measured are simply the children of this process.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/go-logr/logr"
	"golang.org/x/sys/unix"
	"sigs.k8s.io/controller-runtime/pkg/log"
)

var (
	ours     = flag.String("ours", "", "the `program` cortenctl or corten")
	previous = flag.String("previous", "", "an earlier build of that `program`, to measure in the same run")
	theirs   = flag.String("theirs", "", "the `directory` with etcd-3.6 and kube-apiserver; empty leaves upstream out")
	turns    = flag.Int("turns", 7, "how often each implementation is measured; the median is reported")
	atOnce   = flag.Int("clusters", 100, "how many clusters run at once in the load `many`")
	only     = flag.String("only", "envtest,fork,many", "the `loads` to run, separated by commas")
	crds     = flag.String("crds", "", "the `directories` of the CRDs that envtest installs, separated by colons")
	moreCRDs = flag.String("more-crds", "", "the `directories` of the further CRDs of a cluster that is forked")
	out      = flag.String("out", "", "also write the tables to test-clusters.txt in this `directory`")
)

// side is one of the implementations that are compared.
type side struct {
	name string
	// The directory for KUBEBUILDER_ASSETS.
	assets string
	// The program that has the command `test`. It is empty for upstream.
	program string
}

func main() {
	flag.Parse()
	log.SetLogger(logr.Discard())
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "envtest-bench:", err)
		os.Exit(1)
	}
}

func run() error {
	loads := map[string]func(*report, []side) error{"envtest": measureEnvtest, "fork": measureFork, "many": measureMany}
	selected := strings.Split(*only, ",")
	if slices.ContainsFunc(selected, func(name string) bool { return loads[name] == nil }) {
		return errors.New("--only takes envtest, fork and many")
	}
	if *ours == "" || *turns < 1 || *atOnce < 1 {
		return errors.New("--ours is required, and --turns and --clusters must be positive")
	}
	dir, err := isolate()
	if err != nil {
		return err
	}
	defer cleanUp(dir)
	cleanUpAtSignal(dir)
	sides, err := prepareSides(dir)
	if err != nil {
		return err
	}
	results := &report{}
	results.print("Medians, with the lowest and highest value in parentheses. Cores: %d.\n", runtime.NumCPU())
	for _, name := range selected {
		if err := loads[name](results, sides); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if *out == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(*out, "test-clusters.txt"), []byte(results.text.String()), 0o644)
}

// isolate makes a temporary directory for all clusters, and removes the variables that would change what is measured.
func isolate() (string, error) {
	// The clusters of `corten test start` leave their parent. A subreaper gets them as its children.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return "", err
	}
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		for _, prefix := range []string{"KUBEBUILDER_", "TEST_ASSET_", "USE_EXISTING_CLUSTER", "CORTEN_TEST_"} {
			if strings.HasPrefix(name, prefix) {
				os.Unsetenv(name)
			}
		}
	}
	dir, err := os.MkdirTemp("", "corten-bench.")
	if err != nil {
		return "", err
	}
	return dir, os.Setenv("TMPDIR", dir)
}

// cleanUp ends all servers and removes their files.
func cleanUp(dir string) {
	killServers()
	if err := os.RemoveAll(dir); err != nil {
		fmt.Fprintln(os.Stderr, "envtest-bench:", err)
	}
}

// cleanUpAtSignal makes SIGINT and SIGTERM end the servers too. They have their own process groups, which Ctrl-C does
// not reach.
func cleanUpAtSignal(dir string) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM)
	go func() {
		received := (<-signals).(unix.Signal)
		// Starting a process needs this lock, so no load can start another server from here on.
		syscall.ForkLock.RLock()
		cleanUp(dir)
		os.Exit(128 + int(received))
	}()
}

// prepareSides makes a directory of assets below dir for each implementation. Upstream comes last.
func prepareSides(dir string) ([]side, error) {
	var sides []side
	for _, build := range []side{{name: "corten", program: *ours}, {name: "corten-previous", program: *previous}} {
		if build.program == "" {
			continue
		}
		build.assets = filepath.Join(dir, build.name)
		if _, err := build.test("assets", "--dir", build.assets); err != nil {
			return nil, err
		}
		sides = append(sides, build)
	}
	if *theirs == "" {
		return sides, nil
	}
	programs, err := filepath.Abs(*theirs)
	if err != nil {
		return nil, err
	}
	upstream := side{name: "upstream", assets: filepath.Join(dir, "upstream")}
	return append(sides, upstream), errors.Join(
		os.Mkdir(upstream.assets, 0o755),
		os.Symlink(filepath.Join(programs, "etcd-3.6"), filepath.Join(upstream.assets, "etcd")),
		os.Symlink(filepath.Join(programs, "kube-apiserver"), filepath.Join(upstream.assets, "kube-apiserver")),
	)
}

// builds returns the sides that are builds of Corten.
func builds(sides []side) []side {
	return slices.DeleteFunc(slices.Clone(sides), func(compared side) bool { return compared.program == "" })
}
