package main

import "fmt"

// bound is the goal of a figure: at most or at least this value.
type bound struct {
	word  string // "at most" or "at least"
	value float64
}

func atMost(value float64) bound  { return bound{"at most", value} }
func atLeast(value float64) bound { return bound{"at least", value} }

func (b bound) holds(measured float64) bool {
	if b.word == "at most" {
		return measured <= b.value
	}
	return measured >= b.value
}

// figure saves a measured figure and its goal. They are printed behind the tables, and
// `make verify` collects them. A quick run has no figures.
func (p *plan) figure(name string, measured float64, goal bound) {
	if p.quick {
		return
	}
	result := "met"
	if !goal.holds(measured) {
		result = "MISSED"
	}
	p.figures = append(p.figures, fmt.Sprintf("figure: %s: %s, goal %s %g: %s", name, format(measured), goal.word, goal.value, result))
}

// format writes four significant digits, and large numbers in full.
func format(n float64) string {
	if n >= 1000 {
		return count(n)
	}
	return fmt.Sprintf("%.4g", n)
}
