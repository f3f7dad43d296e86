// Command oracle runs upstream's validation and apply packages on objects, for the comparison in e2e/upstream.
//
// Each line of standard input is a request in JSON, each line of standard output its response:
//
//	{"pod": {...}}                  {"faults": ["field: message", ...]}
//	{"writes": [{"manager": "a", "apply": true, "force": false, "object": {...}}, ...]}
//	                                {"states": [{"object": {...}} or {"refused": "message"}, ...]}
package main

import (
	"bufio"
	"encoding/json"
	"log"
	"os"
)

type question struct {
	Pod    json.RawMessage `json:"pod"`
	Writes []write         `json:"writes"`
}

func main() {
	const longest = 16 << 20
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, longest)
	answers := json.NewEncoder(os.Stdout)
	for lines.Scan() {
		var asked question
		if err := json.Unmarshal(lines.Bytes(), &asked); err != nil {
			log.Fatalf("a line that is no question: %v", err)
		}
		var answer any
		if asked.Pod != nil {
			answer = map[string]any{"faults": faults(asked.Pod)}
		} else {
			answer = map[string]any{"states": states(asked.Writes)}
		}
		if err := answers.Encode(answer); err != nil {
			log.Fatal(err)
		}
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
