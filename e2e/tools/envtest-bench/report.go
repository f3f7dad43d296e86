// Lets the implementations take turns, and prints their results as Markdown tables.

package main

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"
)

// figure is one measurement. Its name includes the unit.
type figure struct {
	name  string
	value float64
}

// figures are the results of one turn, in the order of the table's rows.
type figures []figure

func (all *figures) add(name string, value float64) {
	*all = append(*all, figure{name, value})
}

func (all *figures) addMillis(name string, took time.Duration) {
	all.add(name+", ms", took.Seconds()*1e3)
}

// report keeps all that has been printed, for the file of results.
type report struct {
	text strings.Builder
}

func (results *report) print(format string, values ...any) {
	fmt.Printf(format, values...)
	fmt.Fprintf(&results.text, format, values...)
}

// compare measures each side in turn, repeats that, and prints a table. Its ratio is the first side's median over the
// last side's.
func (results *report) compare(title string, sides []side, turns int, measure func(side) (figures, error)) error {
	samples := make([][]figures, len(sides))
	for range turns {
		for index, measured := range sides {
			// The garbage of one turn must not be collected during the next.
			runtime.GC()
			sample, err := measure(measured)
			if err != nil {
				return fmt.Errorf("%s: %w", measured.name, err)
			}
			samples[index] = append(samples[index], sample)
		}
	}
	header := []string{"what"}
	for _, measured := range sides {
		header = append(header, measured.name)
	}
	if len(sides) > 1 {
		header = append(header, "ratio")
	}
	results.print("\n### %s, %d turns\n\n", title, turns)
	results.print("| %s |\n|%s\n", strings.Join(header, " | "), strings.Repeat("---|", len(header)))
	for row := range samples[0][0] {
		results.print("| %s |\n", strings.Join(cells(samples, row), " | "))
	}
	return nil
}

// cells formats one row of a table from the samples of all sides.
func cells(samples [][]figures, row int) []string {
	texts := []string{samples[0][0][row].name}
	var medians []float64
	for _, turns := range samples {
		var values []float64
		for _, turn := range turns {
			values = append(values, turn[row].value)
		}
		slices.Sort(values)
		median := values[len(values)/2]
		medians = append(medians, median)
		texts = append(texts, fmt.Sprintf("%s (%s to %s)", rounded(median), rounded(values[0]), rounded(slices.Max(values))))
	}
	if len(medians) > 1 {
		texts = append(texts, fmt.Sprintf("%.3f", medians[0]/medians[len(medians)-1]))
	}
	return texts
}

// rounded formats a value with fewer decimals the larger it is.
func rounded(value float64) string {
	switch {
	case value < 10:
		return fmt.Sprintf("%.2f", value)
	case value < 100:
		return fmt.Sprintf("%.1f", value)
	default:
		return fmt.Sprintf("%.0f", value)
	}
}
