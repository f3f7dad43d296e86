// Command scheduler-oracle tells what kube-scheduler decides for one pod, for the comparison in e2e/upstream.
//
// Each line of standard input is a question in JSON, and each line of standard output is its answer.
// Every question gets a new, unmodified scheduler, so no answer depends on an earlier one.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/tools/events"
	"k8s.io/klog/v2"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/backend/cache"
	"k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/defaultpreemption"
)

type question struct {
	// Objects is the whole cluster, as an API server would store it.
	Objects []json.RawMessage `json:"objects"`
	// Pod is the name of the pending pod to decide on. Names are unique across namespaces.
	// Without a name, the question is only whether a scheduler can be made from Configuration.
	Pod string `json:"pod"`
	// Configuration is the file for the flag --config. Without it, the scheduler has the default profile.
	Configuration json.RawMessage `json:"configuration"`
	// InDefaultOrder makes the filters run in the order of the default profile, whichever order Configuration has.
	InDefaultOrder bool `json:"in_default_order"`
}

type answer struct {
	// Refusal is the error with which kube-scheduler would refuse the configuration.
	Refusal string `json:"refusal,omitempty"`
	// Scores has the total score of each feasible node. A single feasible node is not scored, and has 0.
	Scores map[string]int64 `json:"scores"`
	// Plugins has the weighted scores by plugin and node.
	Plugins map[string]map[string]int64 `json:"plugins"`
	// Reasons has the reasons of each node that a filter refused.
	Reasons map[string][]string `json:"reasons"`
	// Message is the message of the condition PodScheduled, if no node is feasible.
	Message string `json:"message"`
	// Nominated is the pod's nominated node after an attempt without a feasible node.
	Nominated string   `json:"nominated"`
	Victims   []string `json:"victims,omitempty"`
}

// observer passes the scheduler's calls on to its plugins, and records their results.
type observer struct {
	framework.Framework
	answer *answer
}

func (o observer) RunFilterPluginsWithNominatedPods(ctx context.Context, state fwk.CycleState, pod *v1.Pod, node fwk.NodeInfo) *fwk.Status {
	status := o.Framework.RunFilterPluginsWithNominatedPods(ctx, state, pod, node)
	if status.IsSuccess() {
		o.answer.Scores[node.Node().Name] = 0
	} else {
		o.answer.Reasons[node.Node().Name] = status.Reasons()
	}
	return status
}

func (o observer) RunScorePlugins(ctx context.Context, state fwk.CycleState, pod *v1.Pod, nodes []fwk.NodeInfo) ([]fwk.NodePluginScores, *fwk.Status) {
	scored, status := o.Framework.RunScorePlugins(ctx, state, pod, nodes)
	for _, node := range scored {
		o.answer.Scores[node.Name] = node.TotalScore
		for _, plugin := range node.Scores {
			if o.answer.Plugins[plugin.Name] == nil {
				o.answer.Plugins[plugin.Name] = map[string]int64{}
			}
			o.answer.Plugins[plugin.Name][node.Name] = plugin.Score
		}
	}
	return scored, status
}

func main() {
	klog.SetLoggerWithOptions(klog.Logger{}, klog.ContextualLogger(true))
	// Nearly all memory is garbage after each question.
	debug.SetGCPercent(800)
	questions := json.NewDecoder(os.Stdin)
	answers := json.NewEncoder(os.Stdout)
	for {
		var asked question
		err := questions.Decode(&asked)
		if err == io.EOF {
			return
		}
		check(err)
		check(answers.Encode(decide(asked)))
	}
}

// build returns a scheduler for these objects, and a function that fills its caches. Its scheduling loop does not run.
func build(ctx context.Context, objects []json.RawMessage, file *config.KubeSchedulerConfiguration) (*scheduler.Scheduler, func(), error) {
	client := newClient(objects)
	informers := scheduler.NewInformerFactory(client, 0, nil)
	recorder := func(string) events.EventRecorderLogger { return &events.FakeRecorder{} }
	// With a parallelism of 1, the observer needs no lock.
	sched, err := scheduler.New(ctx, client, informers, nil, recorder, scheduler.WithParallelism(1),
		scheduler.WithProfiles(file.Profiles...), scheduler.WithPercentageOfNodesToScore(file.PercentageOfNodesToScore))
	return sched, func() { fill(ctx, sched, informers) }, err
}

// fill waits until the scheduler has seen all objects.
func fill(ctx context.Context, sched *scheduler.Scheduler, informers informers.SharedInformerFactory) {
	informers.Start(ctx.Done())
	check(informers.WaitForCacheSyncWithContext(ctx).Err)
	// The scheduler looks at its handlers at once, and then only every 100 ms.
	for synced := false; !synced; {
		brief, cancel := context.WithTimeout(ctx, 200*time.Microsecond)
		synced = sched.WaitForHandlersSync(brief) == nil
		cancel()
	}
	// All profiles share one snapshot.
	for _, profile := range sched.Profiles {
		check(sched.Cache.UpdateSnapshot(klog.Background(), profile.SnapshotSharedLister().(*cache.Snapshot)))
		break
	}
}

func decide(asked question) answer {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	file, err := load(asked.Configuration)
	if err != nil {
		return answer{Refusal: err.Error()}
	}
	sched, fillCaches, err := build(ctx, asked.Objects, file)
	if err == nil && asked.InDefaultOrder {
		useDefaultOrder(file, sched)
		sched, fillCaches, err = build(ctx, asked.Objects, file)
	}
	if err != nil {
		return answer{Refusal: err.Error()}
	}
	if asked.Pod == "" {
		return answer{}
	}
	fillCaches()
	return attempt(ctx, sched, sched.Profiles[file.Profiles[0].SchedulerName].SharedInformerFactory(), asked.Pod)
}

// attempt makes one scheduling attempt for the pod of this name, with the pod's profile.
func attempt(ctx context.Context, sched *scheduler.Scheduler, informers informers.SharedInformerFactory, name string) answer {
	pods := must(informers.Core().V1().Pods().Lister().List(labels.Everything()))
	pod := pods[slices.IndexFunc(pods, func(pod *v1.Pod) bool { return pod.Name == name })]
	profile := sched.Profiles[pod.Spec.SchedulerName]

	result := answer{Scores: map[string]int64{}, Plugins: map[string]map[string]int64{}, Reasons: map[string][]string{}}
	state := framework.NewCycleState()
	queued := &framework.QueuedPodInfo{PodInfo: must(framework.NewPodInfo(pod))}
	_, err := sched.SchedulePod(ctx, observer{profile, &result}, state, queued)
	var noFit *framework.FitError
	if errors.As(err, &noFit) {
		result.Nominated = pod.Status.NominatedNodeName
		outcome, status := profile.RunPostFilterPlugins(ctx, state, pod, noFit.Diagnosis.NodeToStatus)
		noFit.Diagnosis.PostFilterMsg = status.Message()
		if outcome != nil && outcome.Mode() == fwk.ModeOverride {
			result.Nominated = outcome.NominatedNodeName
			if status.IsSuccess() {
				result.Victims = victims(ctx, profile, state, pod, result.Nominated)
			}
		}
	}
	if err != nil {
		result.Message = err.Error()
	}
	return result
}

// victims repeats the search on the node that preemption has chosen, since the plugin returns only that node.
func victims(ctx context.Context, profile framework.Framework, state fwk.CycleState, pod *v1.Pod, node string) (names []string) {
	for _, plugin := range profile.EnqueueExtensions() {
		if preemption, ok := plugin.(*defaultpreemption.DefaultPreemption); ok {
			nodes := []fwk.NodeInfo{must(profile.SnapshotSharedLister().NodeInfos().Get(node))}
			budgets := must(preemption.Evaluator.PdbLister.List(labels.Everything()))
			candidates, _, err := preemption.Evaluator.DryRunPreemption(ctx, state, pod, nodes, budgets, 0, 1)
			check(err)
			for _, victim := range candidates[0].Victims().Pods {
				names = append(names, victim.Name)
			}
		}
	}
	return names
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
