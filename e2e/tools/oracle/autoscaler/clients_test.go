// The controller's clients. They read the current step and record writes; the embedded interfaces stand for the
// methods that the controller does not call.

package autoscaler

import (
	"context"
	"encoding/json"
	"errors"

	scaling "k8s.io/api/autoscaling/v1"
	autoscaling "k8s.io/api/autoscaling/v2"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	hpaclient "k8s.io/client-go/kubernetes/typed/autoscaling/v2"
	"k8s.io/client-go/scale"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"
	custom "k8s.io/metrics/pkg/apis/custom_metrics/v1beta2"
	external "k8s.io/metrics/pkg/apis/external_metrics/v1beta1"
	resource "k8s.io/metrics/pkg/apis/metrics/v1beta1"
	resourceclient "k8s.io/metrics/pkg/client/clientset/versioned/typed/metrics/v1beta1"
	customclient "k8s.io/metrics/pkg/client/custom_metrics"
	externalclient "k8s.io/metrics/pkg/client/external_metrics"
)

var quiet = klog.NewContext(context.Background(), klog.Logger{})

// next takes the items of the next metric; the controller asks in the order of the spec.
func next[T any]() (items []T) {
	must(json.Unmarshal(input.Readings[0], &items))
	input.Readings = input.Readings[1:]
	return items
}

type resourceMetrics struct {
	resourceclient.PodMetricsInterface
}

func (c resourceMetrics) PodMetricses(string) resourceclient.PodMetricsInterface { return c }

func (resourceMetrics) List(context.Context, meta.ListOptions) (*resource.PodMetricsList, error) {
	return &resource.PodMetricsList{Items: next[resource.PodMetrics]()}, nil
}

type customMetrics struct {
	customclient.CustomMetricsClient
}

func (c customMetrics) NamespacedMetrics(string) customclient.MetricsInterface { return c }

func (customMetrics) GetForObjects(schema.GroupKind, labels.Selector, string, labels.Selector) (*custom.MetricValueList, error) {
	return &custom.MetricValueList{Items: next[custom.MetricValue]()}, nil
}

func (customMetrics) GetForObject(schema.GroupKind, string, string, labels.Selector) (*custom.MetricValue, error) {
	if items := next[custom.MetricValue](); len(items) == 1 {
		return &items[0], nil
	}
	return nil, errors.New("no metrics")
}

type externalMetrics struct{}

func (c externalMetrics) NamespacedMetrics(string) externalclient.MetricsInterface { return c }

func (externalMetrics) List(string, labels.Selector) (*external.ExternalMetricValueList, error) {
	return &external.ExternalMetricValueList{Items: next[external.ExternalMetricValue]()}, nil
}

type scales struct{ scale.ScaleInterface }

func (c scales) Scales(string) scale.ScaleInterface { return c }

func (scales) Get(context.Context, schema.GroupResource, string, meta.GetOptions) (*scaling.Scale, error) {
	return &scaling.Scale{
		Spec:   scaling.ScaleSpec{Replicas: input.Replicas},
		Status: scaling.ScaleStatus{Replicas: input.Observed, Selector: "!other"},
	}, nil
}

func (scales) Update(_ context.Context, _ schema.GroupResource, to *scaling.Scale, _ meta.UpdateOptions) (*scaling.Scale, error) {
	if input.Refused {
		return nil, errors.New("refused")
	}
	output.Replicas = to.Spec.Replicas
	return to, nil
}

type statuses struct {
	hpaclient.HorizontalPodAutoscalerInterface
}

func (c statuses) HorizontalPodAutoscalers(string) hpaclient.HorizontalPodAutoscalerInterface {
	return c
}

func (statuses) UpdateStatus(_ context.Context, hpa *autoscaling.HorizontalPodAutoscaler, _ meta.UpdateOptions) (*autoscaling.HorizontalPodAutoscaler, error) {
	output.Status = hpa.Status
	return hpa, nil
}

type recorder struct{ record.EventRecorder }

func (recorder) Event(_ runtime.Object, _, reason, _ string) {
	output.Events = append(output.Events, reason)
}

func (r recorder) Eventf(object runtime.Object, kind, reason, format string, _ ...any) {
	r.Event(object, kind, reason, format)
}
