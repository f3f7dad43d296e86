package main

import (
	"errors"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	request "k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/rest"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	core "k8s.io/kubernetes/pkg/apis/core"
	_ "k8s.io/kubernetes/pkg/apis/core/install"
	"k8s.io/kubernetes/pkg/registry/core/pod"
)

// Corten has gang scheduling on by default.
func init() {
	if err := feature.DefaultMutableFeatureGate.Set("GenericWorkload=true"); err != nil {
		panic(err)
	}
}

// faults are what a new pod is refused for, each as "field: message"; one without a field is that the body cannot be read.
func faults(body []byte) []string {
	object, err := runtime.Decode(legacyscheme.Codecs.UniversalDecoder(), body)
	if err != nil {
		return []string{": " + err.Error()}
	}
	made := object.(*core.Pod)
	rest.FillObjectMetaSystemFields(made)
	context := request.WithNamespace(request.NewContext(), metav1.NamespaceDefault)
	// Declarative validation takes the API version from the request.
	context = request.WithRequestInfo(context, &request.RequestInfo{APIVersion: "v1", Resource: "pods"})
	err = rest.BeforeCreate(pod.Strategy, context, made)
	found := []string{}
	var status apierrors.APIStatus
	switch {
	case err == nil:
	case errors.As(err, &status) && status.Status().Details != nil && len(status.Status().Details.Causes) > 0:
		for _, cause := range status.Status().Details.Causes {
			found = append(found, cause.Field+": "+cause.Message)
		}
	default:
		found = append(found, ": "+err.Error())
	}
	return found
}
