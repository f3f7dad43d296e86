// Reads pods as JSON from stdin. For each, it prints the cells that kube-apiserver gives `kubectl get pods`, as a JSON array.
package main

import (
	"encoding/json"
	"log"
	"os"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/apis/core"
	conversion "k8s.io/kubernetes/pkg/apis/core/v1"
	"k8s.io/kubernetes/pkg/printers"
	"k8s.io/kubernetes/pkg/printers/internalversion"
)

func main() {
	generator := printers.NewTableGenerator().With(internalversion.AddHandlers)
	input := json.NewDecoder(os.Stdin)
	output := json.NewEncoder(os.Stdout)
	for input.More() {
		var pod v1.Pod
		var internal core.Pod
		check(input.Decode(&pod))
		check(conversion.Convert_v1_Pod_To_core_Pod(&pod, &internal, nil))
		table, err := generator.GenerateTable(&internal, printers.GenerateOptions{Wide: true})
		check(err)
		check(output.Encode(table.Rows[0].Cells))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
