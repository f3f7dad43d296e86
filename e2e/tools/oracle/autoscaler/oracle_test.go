// Package autoscaler runs upstream's HorizontalPodAutoscaler controller on the cases that
// controllers/src/autoscaler/horizontal/tests/oracle.rs generates: one case per line of standard input, and one line of
// outcomes per case on standard output. It is built as a test binary because only tests get a simulated clock.
package autoscaler

import (
	"context"
	"encoding/json"
	"os"
	"reflect"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	autoscaling "k8s.io/api/autoscaling/v2"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/informers"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/kubernetes/pkg/controller/podautoscaler"
	"k8s.io/kubernetes/pkg/controller/podautoscaler/metrics"
)

type scenario struct {
	Spec  autoscaling.HorizontalPodAutoscalerSpec
	Pods  []*core.Pod
	Steps []step
}

type step struct {
	Second             int64
	Replicas, Observed int32
	Refused            bool
	Readings           []json.RawMessage
}

type outcome struct {
	Replicas int32                                     `json:"replicas"`
	Status   autoscaling.HorizontalPodAutoscalerStatus `json:"status"`
	Events   []string                                  `json:"events"`
}

// The step in progress and what the controller has written in it; the clients in clients_test.go use them.
var (
	input  step
	output outcome
)

// Called directly, because the controller's queue would choose the times of reconciles.
//
//go:linkname reconcile k8s.io/kubernetes/pkg/controller/podautoscaler.(*HorizontalController).reconcileAutoscaler
func reconcile(*podautoscaler.HorizontalController, context.Context, *autoscaling.HorizontalPodAutoscaler, string) error

// The controller takes an autoscaler that was never enqueued for deleted.
//
//go:linkname enqueue k8s.io/kubernetes/pkg/controller/podautoscaler.(*HorizontalController).enqueueHPA
func enqueue(*podautoscaler.HorizontalController, any)

func TestOracle(t *testing.T) {
	factory := informers.NewSharedInformerFactory(nil, 0)
	controller := newController(t.Context(), factory)
	enqueue(controller, &autoscaling.HorizontalPodAutoscaler{})
	cache := factory.Core().V1().Pods().Informer().GetIndexer()
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for number := 0; requests.More(); number++ {
		var asked scenario
		must(requests.Decode(&asked))
		must(cache.Replace(nil, ""))
		for _, pod := range asked.Pods {
			must(cache.Add(pod))
		}
		synctest.Test(t, func(*testing.T) {
			must(responses.Encode(run(controller, asked, strconv.Itoa(number))))
		})
	}
}

func run(controller *podautoscaler.HorizontalController, asked scenario, key string) (outcomes []outcome) {
	start, hpa := time.Now(), &autoscaling.HorizontalPodAutoscaler{Spec: asked.Spec}
	hpa.Generation = 1
	for _, input = range asked.Steps {
		time.Sleep(time.Until(start.Add(time.Duration(input.Second) * time.Second)))
		output = outcome{Replicas: input.Replicas, Status: hpa.Status, Events: []string{}}
		// Errors also show in the status and the events.
		_ = reconcile(controller, quiet, hpa, key)
		hpa.Status = output.Status
		outcomes = append(outcomes, output)
	}
	return outcomes
}

// newController has kube-controller-manager's default settings.
func newController(ctx context.Context, factory informers.SharedInformerFactory) *podautoscaler.HorizontalController {
	apps := schema.GroupVersion{Group: "apps", Version: "v1"}
	mapper := meta.NewDefaultRESTMapper([]schema.GroupVersion{apps})
	mapper.Add(apps.WithKind("Deployment"), meta.RESTScopeNamespace)
	controller := podautoscaler.NewHorizontalController(ctx, coreclient.New(nil), scales{}, statuses{}, mapper,
		metrics.NewRESTMetricsClient(resourceMetrics{}, customMetrics{}, externalMetrics{}),
		factory.Autoscaling().V2().HorizontalPodAutoscalers(), factory.Core().V1().Pods(),
		15*time.Second, 5*time.Minute, 0.1, 5*time.Minute, 30*time.Second)
	// The controller's own recorder is asynchronous and drops repeats.
	field := reflect.ValueOf(controller).Elem().FieldByName("eventRecorder")
	reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Elem().Set(reflect.ValueOf(recorder{}))
	return controller
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
