// Command cpu-oracle runs the policy `static` of upstream's CPU manager on made-up machines. Each line of its input is a
// machine with a list of steps. For each line it prints the reserved CPUs and the outcome of every step.
// node-agent/src/cpus/oracle.rs compares that with Corten's CPU manager.
package main

import (
	"encoding/json"
	"io"
	"log"
	"os"

	cadvisor "github.com/google/cadvisor/lib/model"
	v1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/kubelet/cm/cpumanager"
	"k8s.io/kubernetes/pkg/kubelet/cm/cpumanager/state"
	"k8s.io/kubernetes/pkg/kubelet/cm/cpumanager/topology"
	"k8s.io/kubernetes/pkg/kubelet/cm/topologymanager"
	"k8s.io/kubernetes/pkg/kubelet/cm/topologymanager/bitmask"
	"k8s.io/kubernetes/pkg/kubelet/lifecycle"
	"k8s.io/utils/cpuset"
)

type input struct {
	Machine  cadvisor.MachineInfo
	Reserved int
	Steps    []step
}

// A step admits a pod, or releases the pod with the UID Release.
type step struct {
	Pod     *v1.Pod
	Devices map[string][]int
	Release string
}

type outcome struct {
	Exclusive map[string]string `json:"exclusive"`
	Shared    string            `json:"shared"`
	Error     string            `json:"error"`
}

// hints stands for the topology manager. It points each container to the NUMA nodes of its devices.
type hints struct {
	topologymanager.Store
	devices map[string][]int
}

func (h *hints) GetAffinity(_ klog.Logger, _, container string) topologymanager.TopologyHint {
	if len(h.devices[container]) == 0 {
		return topologymanager.TopologyHint{}
	}
	return topologymanager.TopologyHint{NUMANodeAffinity: must(bitmask.NewBitMask(h.devices[container]...))}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func run(in input) map[string]any {
	var quiet klog.Logger
	store := &hints{Store: topologymanager.NewFakeManager(quiet)}
	machine := must(topology.Discover(quiet, &in.Machine))
	policy := must(cpumanager.NewStaticPolicy(quiet, machine, in.Reserved, cpuset.New(), store, nil))
	assigned := state.NewMemoryState(quiet)
	must(0, policy.Start(quiet, assigned))
	release := func(uid string) {
		for container := range assigned.GetCPUAssignments()[uid] {
			must(0, policy.RemoveContainer(quiet, assigned, uid, container))
		}
	}
	outcomes := []outcome{}
	for _, step := range in.Steps {
		result := outcome{Exclusive: map[string]string{}}
		release(step.Release)
		if pod := step.Pod; pod != nil {
			store.devices = step.Devices
			for _, container := range append(pod.Spec.InitContainers, pod.Spec.Containers...) {
				if err := policy.Allocate(quiet, assigned, pod, &container, lifecycle.AddOperation); err != nil {
					// The kubelet rejects the pod, and frees its CPUs before the next allocation.
					result.Error = err.Error()
					release(string(pod.UID))
					break
				}
			}
			for container, cpus := range assigned.GetCPUAssignments()[string(pod.UID)] {
				result.Exclusive[container] = cpus.String()
			}
		}
		result.Shared = assigned.GetDefaultCPUSet().String()
		outcomes = append(outcomes, result)
	}
	reserved := machine.CPUDetails.CPUs().Difference(policy.GetAllocatableCPUs(assigned))
	return map[string]any{"reserved": reserved.String(), "outcomes": outcomes}
}

func main() {
	decoder := json.NewDecoder(os.Stdin)
	for {
		var in input
		err := decoder.Decode(&in)
		if err == io.EOF {
			return
		}
		must(0, json.NewEncoder(os.Stdout).Encode(run(must(in, err))))
	}
}
