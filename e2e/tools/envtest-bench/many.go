// The load `many`: clusters that all start at the same moment. Upstream is left out, because a hundred of its control
// planes need about 20 GiB.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

const (
	// The most turns of this load, each of which takes a quarter of a minute.
	manyTurnsMax = 3
	// How long the clusters are left alone to measure their idle CPU time. Their periodic checks run every 2 to 10 s.
	idle = 10 * time.Second
)

// starter starts one cluster. It returns an administrator's settings, and a function that stops the cluster.
type starter func(side) (config *rest.Config, stop func() error, err error)

func startWithEnvtest(build side) (*rest.Config, func() error, error) {
	environment := build.environment()
	config, err := environment.Start()
	return config, environment.Stop, err
}

func startWithCommand(build side) (*rest.Config, func() error, error) {
	kubeconfig, err := build.test("start")
	if err != nil {
		return nil, nil, err
	}
	stop := func() error {
		_, err := build.test("stop", "--kubeconfig", kubeconfig)
		return err
	}
	config, err := readKubeconfig(kubeconfig)
	return config, stop, err
}

func measureMany(results *report, sides []side) error {
	measure := func(how string, start starter) error {
		title := fmt.Sprintf("%d clusters of %s at once", *atOnce, how)
		return results.compare(title, builds(sides), min(*turns, manyTurnsMax), func(build side) (figures, error) {
			defer killServers()
			return manyTurn(build, start)
		})
	}
	if err := measure("envtest", startWithEnvtest); err != nil {
		return err
	}
	return measure("corten test start", startWithCommand)
}

func manyTurn(build side, start starter) (figures, error) {
	var all figures
	stops := make([]func() error, *atOnce)
	starting, err := timed(func() error {
		return forEachCluster(func(number int) error {
			config, stop, err := start(build)
			if err != nil {
				return err
			}
			stops[number] = stop
			return writeAndRead(config, number)
		})
	})
	if err != nil {
		return nil, err
	}
	all.addCost("until each has answered a write and a read", starting)
	time.Sleep(settle)
	resting, err := timed(func() error {
		time.Sleep(idle)
		return nil
	})
	if err != nil {
		return nil, err
	}
	all.addMemory("all together", resting.after)
	all.add("all together: idle CPU time, percent of a core", 100*resting.cpu.Seconds()/resting.elapsed.Seconds())
	return all, forEachCluster(func(number int) error { return stops[number]() })
}

// forEachCluster runs work for the numbers of all clusters at the same time.
func forEachCluster(work func(number int) error) error {
	failures := make([]error, *atOnce)
	var group sync.WaitGroup
	for number := range failures {
		group.Go(func() { failures[number] = work(number) })
	}
	group.Wait()
	return errors.Join(failures...)
}

// writeAndRead creates a ConfigMap, and checks that it is the only one in its namespace. Another cluster's ConfigMap
// would show that two clients have reached the same cluster.
func writeAndRead(config *rest.Config, number int) error {
	api, err := client.New(config, client.Options{})
	if err != nil {
		return err
	}
	written := configMap(number)
	if err := api.Create(context.Background(), written); err != nil {
		return err
	}
	var list corev1.ConfigMapList
	if err := api.List(context.Background(), &list, client.InNamespace(written.Namespace)); err != nil {
		return err
	}
	if len(list.Items) != 1 || list.Items[0].UID != written.UID {
		return fmt.Errorf("cluster %d does not list exactly the ConfigMap that was written to it", number)
	}
	return nil
}
