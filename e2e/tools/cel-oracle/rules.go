package main

import (
	"context"
	"slices"
	"strings"

	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions"
	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/validation"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	rules "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel/model"
	limits "k8s.io/apiserver/pkg/apis/cel"
	"k8s.io/apiserver/pkg/cel/common"
	"k8s.io/apiserver/pkg/warning"
)

type findings struct {
	Schema []string `json:"schema"`
	Object []string `json:"object"`
}

func (f *findings) AddWarning(_, text string) {
	f.Object = append(f.Object, "warning "+text)
}

// validate checks the rules of a schema, and runs them on a create (old is nil) or an update.
func validate(props *apiextensions.JSONSchemaProps, structural *schema.Structural, self, old any) *findings {
	found := &findings{Schema: []string{}, Object: []string{}}
	ctx := warning.WithWarningRecorder(context.Background(), found)
	var definition apiextensions.CustomResourceDefinition
	definition.Spec.Validation = &apiextensions.CustomResourceValidation{OpenAPIV3Schema: props}
	for _, err := range validation.ValidateCustomResourceDefinition(ctx, &definition) {
		// The rest of the definition is empty, and so invalid.
		if strings.HasPrefix(err.Field, "spec.validation") {
			found.Schema = append(found.Schema, err.Error())
		}
	}
	if len(found.Schema) == 0 {
		var options []rules.Option
		if old != nil {
			pair := common.NewCorrelatedObject(self, old, &model.Structural{Structural: structural})
			options = append(options, rules.WithRatcheting(pair))
		}
		validator := rules.NewValidator(structural, true, limits.PerCallLimit)
		errs, _ := validator.Validate(ctx, nil, structural, self, old, limits.RuntimeCELCostBudget, options...)
		for _, err := range errs {
			found.Object = append(found.Object, err.Error())
		}
	}
	slices.Sort(found.Schema)
	slices.Sort(found.Object)
	return found
}
