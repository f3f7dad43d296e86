// Command cel-oracle runs cel-go in Kubernetes' environment, for the comparison in e2e/upstream.
//
// Each line of standard input is a request in JSON, each line of standard output its response:
//
//	{"schema": {...}, "self": {...}, "expressions": ["1 + 1"]}  [{"type": "int", "estimate": 13, "cost": 1, "value": 2}]
//	{"schema": {...}, "self": {...}, "old": {...}}              {"schema": [errors], "object": [errors and warnings]}
package main

import (
	"encoding/json"
	"log"
	"os"

	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions"
	v1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	kjson "k8s.io/apimachinery/pkg/util/json"
)

type request struct {
	Schema      v1.JSONSchemaProps `json:"schema"`
	Self        any                `json:"self"`
	Old         any                `json:"old"`
	Expressions []string           `json:"expressions"`
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var line json.RawMessage
		var asked request
		var props apiextensions.JSONSchemaProps
		must(input.Decode(&line))
		// Unlike encoding/json, this keeps integers.
		must(kjson.Unmarshal(line, &asked))
		must(v1.Convert_v1_JSONSchemaProps_To_apiextensions_JSONSchemaProps(&asked.Schema, &props, nil))
		structural, err := schema.NewStructural(&props)
		must(err)
		if asked.Expressions != nil {
			must(output.Encode(evaluate(structural, asked.Self, asked.Expressions)))
		} else {
			must(output.Encode(validate(&props, structural, asked.Self, asked.Old)))
		}
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
