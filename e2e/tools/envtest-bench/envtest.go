// The load `envtest`: what a Go suite pays for one control plane.

package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

const (
	// How many ConfigMaps are created one after the other.
	writes = 300
	// The pause after the start, so that kube-apiserver's remaining start-up work is not charged to the writes.
	settle = 2 * time.Second
	// How long a start, or the publishing of CRDs, may take. It is generous, so that a busy machine gets figures too.
	patience = 5 * time.Minute
)

type definitions []*apiextensionsv1.CustomResourceDefinition

// readDefinitions reads the CRDs in lists of directories, each separated by colons. The files are read only once,
// because parsing their YAML takes the client longer than installing them takes Corten.
func readDefinitions(lists ...string) (definitions, error) {
	options := envtest.CRDInstallOptions{ErrorIfPathMissing: true}
	for _, list := range lists {
		options.Paths = append(options.Paths, filepath.SplitList(list)...)
	}
	err := envtest.ReadCRDFiles(&options)
	return options.CRDs, err
}

// install creates the CRDs and waits for them in discovery, as envtest's Start does.
func (all definitions) install(config *rest.Config) error {
	options := envtest.CRDInstallOptions{MaxTime: patience}
	for _, definition := range all {
		options.CRDs = append(options.CRDs, definition.DeepCopy())
	}
	_, err := envtest.InstallCRDs(config, options)
	return err
}

// configMap returns a ConfigMap with 1 KiB of data.
func configMap(number int) *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("bench-", number)},
		Data:       map[string]string{"text": strings.Repeat("x", 1024)},
	}
}

func (compared side) environment() *envtest.Environment {
	return &envtest.Environment{BinaryAssetsDirectory: compared.assets, ControlPlaneStartTimeout: patience}
}

func measureEnvtest(results *report, sides []side) error {
	installed, err := readDefinitions(*crds)
	if err != nil {
		return err
	}
	// The first start is not measured, because it reads the programs from the disk.
	for _, measured := range sides {
		environment := measured.environment()
		if _, err := environment.Start(); err != nil {
			return fmt.Errorf("%s: %w", measured.name, err)
		}
		if err := environment.Stop(); err != nil {
			return fmt.Errorf("%s: %w", measured.name, err)
		}
	}
	return results.compare("One control plane of envtest", sides, *turns, func(measured side) (figures, error) {
		return envtestTurn(measured.environment(), installed)
	})
}

func envtestTurn(environment *envtest.Environment, installed definitions) (figures, error) {
	var all figures
	start, err := timed(func() error {
		_, err := environment.Start()
		return err
	})
	if err != nil {
		return nil, err
	}
	all.addCost("Start", start)
	all.addMemory("after Start", start.after)
	api, err := client.New(environment.Config, client.Options{})
	if err != nil {
		return nil, err
	}
	time.Sleep(settle)
	creates, err := timed(func() error {
		for number := range writes {
			if err := api.Create(context.Background(), configMap(number)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	all.addCost(fmt.Sprint(writes, " creates"), creates)
	install, err := timed(func() error { return installed.install(environment.Config) })
	if err != nil {
		return nil, err
	}
	all.addCost(fmt.Sprint(len(installed), " CRDs"), install)
	all.addMemory("with the CRDs", install.after)
	began := time.Now()
	err = environment.Stop()
	all.addMillis("Stop: time", time.Since(began))
	return all, err
}
