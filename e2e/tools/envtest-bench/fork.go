// The load `fork`: `corten test fork` of a cluster with real CRDs and many objects. Upstream has no such command.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// How many applications the cluster that is forked has. Each is two ConfigMaps, a Deployment and a ServiceMonitor.
const applications = 250

var serviceMonitorKind = schema.GroupVersionKind{Group: "monitoring.coreos.com", Version: "v1", Kind: "ServiceMonitor"}

// test runs a subcommand of `corten test`, and returns the line that it has printed.
func (build side) test(arguments ...string) (string, error) {
	command := exec.Command(build.program, append([]string{"test"}, arguments...)...)
	var complaints strings.Builder
	command.Stderr = &complaints
	printed, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", command, err, complaints.String())
	}
	return strings.TrimSpace(string(printed)), nil
}

// readKubeconfig returns the settings of a client that has no rate limit.
func readKubeconfig(path string) (*rest.Config, error) {
	config, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		return nil, err
	}
	config.QPS = -1
	return config, nil
}

func measureFork(results *report, sides []side) error {
	installed, err := readDefinitions(*crds, *moreCRDs)
	if err != nil {
		return err
	}
	text, err := json.Marshal(installed)
	if err != nil {
		return err
	}
	title := fmt.Sprintf("A fork with %d CRDs (%.1f MB of JSON) and %d objects",
		len(installed), float64(len(text))/1e6, applications*len(application(0)))
	return results.compare(title, builds(sides), *turns, func(build side) (figures, error) {
		defer killServers()
		original, err := build.test("start")
		if err != nil {
			return nil, err
		}
		if err := populate(original, installed); err != nil {
			return nil, err
		}
		return forkTurn(build, original)
	})
}

func forkTurn(build side, original string) (figures, error) {
	var all figures
	var kubeconfig string
	fork, err := timed(func() (err error) {
		kubeconfig, err = build.test("fork", "--kubeconfig", original)
		return err
	})
	if err != nil {
		return nil, err
	}
	all.addCost("corten test fork", fork)
	// The first list is measured too, because a custom kind's objects are loaded only when they are first read.
	list, err := timed(func() error { return listServiceMonitors(kubeconfig) })
	if err != nil {
		return nil, err
	}
	all.addCost("the fork's first list of ServiceMonitors", list)
	all.addMemory("the original and the fork", list.after)
	_, err = build.test("stop", "--all")
	return all, err
}

func populate(kubeconfig string, installed definitions) error {
	config, err := readKubeconfig(kubeconfig)
	if err != nil {
		return err
	}
	if err := installed.install(config); err != nil {
		return err
	}
	api, err := client.New(config, client.Options{})
	if err != nil {
		return err
	}
	for number := range applications {
		for _, object := range application(number) {
			if err := api.Create(context.Background(), object); err != nil {
				return err
			}
		}
	}
	return nil
}

func application(number int) []client.Object {
	name := fmt.Sprint("bench-", number)
	labels := map[string]string{"app": name}
	deployment := &appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name, Labels: labels},
		Spec: appsv1.DeploymentSpec{
			Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec: corev1.PodSpec{Containers: []corev1.Container{{
					Name:  "web",
					Image: "example.com/web:1",
					Ports: []corev1.ContainerPort{{Name: "metrics", ContainerPort: 8080}},
				}}},
			},
		},
	}
	monitor := &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"namespace": "default", "name": name},
		"spec": map[string]any{
			"selector":  map[string]any{"matchLabels": map[string]any{"app": name}},
			"endpoints": []any{map[string]any{"port": "metrics", "interval": "30s"}},
		},
	}}
	monitor.SetGroupVersionKind(serviceMonitorKind)
	return []client.Object{configMap(2 * number), configMap(2*number + 1), deployment, monitor}
}

func listServiceMonitors(kubeconfig string) error {
	config, err := readKubeconfig(kubeconfig)
	if err != nil {
		return err
	}
	api, err := client.New(config, client.Options{})
	if err != nil {
		return err
	}
	var list unstructured.UnstructuredList
	list.SetGroupVersionKind(serviceMonitorKind.GroupVersion().WithKind("ServiceMonitorList"))
	if err := api.List(context.Background(), &list); err != nil {
		return err
	}
	if len(list.Items) != applications {
		return fmt.Errorf("the fork has %d ServiceMonitors, and not %d", len(list.Items), applications)
	}
	return nil
}
