// Reads the CPU time and the memory of the servers, which are the children of this process.

package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// usage is what all servers use together.
type usage struct {
	// The user and system time so far. It includes the children that have ended, such as the runs of `--help` by which
	// envtest finds a program's flags.
	cpu time.Duration
	// The resident set size in MiB. A page that two processes share counts twice.
	resident float64
	// The proportional set size in MiB. A page is divided among the processes that share it.
	proportional float64
	// The anonymous memory in MiB. It leaves out the programs' files, and so is what each further cluster costs.
	anonymous float64
}

// servers returns the IDs of this process's children.
func servers() []int {
	var children []int
	self := strconv.Itoa(os.Getpid())
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		// An error means that another process has ended meanwhile, and leaves no fields.
		stat, _ := os.ReadFile(file)
		// The command's name in parentheses may hold any character. The parent is the second field after it.
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		if len(fields) > 1 && fields[1] == self {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			children = append(children, pid)
		}
	}
	return children
}

// killServers ends all children, and waits for them. That includes the clusters that `corten test stop` has ended.
func killServers() {
	for _, pid := range servers() {
		// Errors are ignored, because envtest may have waited for the process meanwhile.
		_ = unix.Kill(pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil)
	}
}

// cpuClock returns the ID of a process's CPU clock, as clock_getcpuclockid(3) does on Linux. That clock has
// nanoseconds. The times in /proc have ticks of 10 ms, which is a large part of Corten's whole start.
func cpuClock(pid int) int32 {
	const schedulerTime = 2
	return ^int32(pid)<<3 | schedulerTime
}

func readUsage() (usage, error) {
	var ended unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_CHILDREN, &ended); err != nil {
		return usage{}, err
	}
	total := usage{cpu: time.Duration(ended.Utime.Nano() + ended.Stime.Nano())}
	sizes := map[string]*float64{"Rss": &total.resident, "Pss": &total.proportional, "Anonymous": &total.anonymous}
	for _, pid := range servers() {
		var cpu unix.Timespec
		if err := unix.ClockGettime(cpuClock(pid), &cpu); err != nil {
			return usage{}, err
		}
		total.cpu += time.Duration(cpu.Nano())
		rollup, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "smaps_rollup"))
		if err != nil {
			return usage{}, err
		}
		for line := range strings.Lines(string(rollup)) {
			name, value, _ := strings.Cut(line, ":")
			if size := sizes[name]; size != nil {
				kibibytes, err := strconv.ParseFloat(strings.Fields(value)[0], 64)
				if err != nil {
					return usage{}, err
				}
				*size += kibibytes / 1024
			}
		}
	}
	return total, nil
}

// cost is what one step of a load has taken.
type cost struct {
	elapsed time.Duration
	// The CPU time of the servers. The client's is not included.
	cpu time.Duration
	// The usage when the step had ended.
	after usage
}

// timed runs one step of a load.
func timed(step func() error) (cost, error) {
	before, err := readUsage()
	if err != nil {
		return cost{}, err
	}
	began := time.Now()
	if err := step(); err != nil {
		return cost{}, err
	}
	elapsed := time.Since(began)
	after, err := readUsage()
	return cost{elapsed: elapsed, cpu: after.cpu - before.cpu, after: after}, err
}

func (all *figures) addCost(step string, took cost) {
	all.addMillis(step+": time", took.elapsed)
	all.addMillis(step+": CPU time", took.cpu)
}

func (all *figures) addMemory(when string, used usage) {
	all.add(when+": resident memory, MiB", used.resident)
	all.add(when+": proportional set size, MiB", used.proportional)
	all.add(when+": anonymous memory, MiB", used.anonymous)
}
