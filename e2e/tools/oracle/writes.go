package main

import (
	"encoding/json"
	"log"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/client-go/applyconfigurations"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	core "k8s.io/kubernetes/pkg/apis/core"
)

// write is one change of an object, by server-side apply or by an update.
type write struct {
	Manager string          `json:"manager"`
	Apply   bool            `json:"apply"`
	Force   bool            `json:"force"`
	Object  json.RawMessage `json:"object"`
}

type state struct {
	Object  runtime.Object `json:"object,omitempty"`
	Refused string         `json:"refused,omitempty"`
}

// kind is what the writes are about: it holds a whole pod, and nothing but its clients writes to it.
var kind = schema.GroupVersionKind{Version: "v1", Kind: "PodTemplate"}

// states are the object after each write, or why a write was refused.
func states(writes []write) []state {
	fields, err := managedfields.NewDefaultFieldManager(
		applyconfigurations.NewTypeConverter(scheme.Scheme),
		legacyscheme.Scheme, legacyscheme.Scheme, legacyscheme.Scheme,
		kind, schema.GroupVersion{Version: runtime.APIVersionInternal}, "", nil)
	if err != nil {
		log.Fatal(err)
	}
	var live runtime.Object = &core.PodTemplate{}
	made := false
	out := []state{}
	for _, write := range writes {
		next, err := write.over(fields, live, made)
		if err != nil {
			out = append(out, state{Refused: err.Error()})
			continue
		}
		live, made = next, true
		shown, err := legacyscheme.Scheme.ConvertToVersion(live, kind.GroupVersion())
		if err != nil {
			log.Fatal(err)
		}
		out = append(out, state{Object: shown})
	}
	return out
}

func (w write) over(fields *managedfields.FieldManager, live runtime.Object, made bool) (runtime.Object, error) {
	if w.Apply {
		applied := &unstructured.Unstructured{}
		if err := json.Unmarshal(w.Object, &applied.Object); err != nil {
			return nil, err
		}
		next, err := fields.Apply(live.DeepCopyObject(), applied, w.Manager, w.Force)
		return identified(next), err
	}
	next, err := runtime.Decode(legacyscheme.Codecs.UniversalDecoder(), w.Object)
	if err != nil {
		return nil, err
	}
	if made {
		// A client that changes an object sends back who owns it.
		next.(*core.PodTemplate).ManagedFields = live.(*core.PodTemplate).ManagedFields
	}
	next = identified(next)
	result, err := fields.Update(live.DeepCopyObject(), next, w.Manager)
	return result, err
}

// identified gives an object the uid that distinguishes updates from creates.
func identified(object runtime.Object) runtime.Object {
	if template, ok := object.(*core.PodTemplate); ok && template != nil {
		template.UID = "1"
	}
	return object
}
