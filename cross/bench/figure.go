package main

import "fmt"

// bound is the goal for a measured figure: an upper or a lower limit.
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

// figure records a measured value and its goal. Figures are printed after the tables, where `make verify`
// collects them. A quick run records none.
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

// format formats n with four significant digits, or in full if it is large.
func format(n float64) string {
	if n >= 1000 {
		return count(n)
	}
	return fmt.Sprintf("%.4g", n)
}
