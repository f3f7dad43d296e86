package main

import (
	"context"
	"fmt"
	"reflect"

	openapi_v3 "github.com/google/gnostic-models/openapiv3"
	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/openapi"
	"k8s.io/client-go/openapi3"
	"k8s.io/client-go/rest"
	models "k8s.io/kube-openapi/pkg/util/proto"
)

// describe reads the description of every group and version in JSON and in protobuf: both must say the same, and the types in them must be
// enough for what merges objects by them.
func describe(_ context.Context, config *rest.Config) error {
	set, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	client := set.Discovery().OpenAPIV3()
	paths, err := client.Paths()
	if err != nil {
		return err
	}
	for path, version := range paths {
		if err := compare(version); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	apps := schema.GroupVersion{Group: "apps", Version: "v1"}
	document, err := openapi3.NewRoot(client).GVSpec(apps)
	if err != nil {
		return err
	}
	if document.Components.Schemas["io.k8s.api.apps.v1.Deployment"] == nil {
		return fmt.Errorf("%s does not describe Deployments", apps)
	}
	return nil
}

func compare(version openapi.GroupVersion) error {
	plain, err := version.Schema("application/json")
	if err != nil {
		return err
	}
	packed, err := version.Schema(openapi.ContentTypeOpenAPIV3PB)
	if err != nil {
		return err
	}
	wanted, err := openapi_v3.ParseDocument(plain)
	if err != nil {
		return err
	}
	var got openapi_v3.Document
	if err := proto.Unmarshal(packed, &got); err != nil {
		return err
	}
	one, err := tree(wanted)
	if err != nil {
		return err
	}
	other, err := tree(&got)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(one, other) {
		return fmt.Errorf("it is not the same in protobuf")
	}
	types, err := models.NewOpenAPIV3Data(&got)
	if err != nil {
		return err
	}
	_, err = managedfields.NewGVKParser(types, false)
	return err
}

// tree has a document as it is, however its extensions are written.
func tree(document *openapi_v3.Document) (any, error) {
	text, err := document.YAMLValue("")
	if err != nil {
		return nil, err
	}
	var tree any
	return tree, yaml.Unmarshal(text, &tree)
}
