package main

import "fmt"

// bound is the goal for a measured figure: an upper or a lower limit.
type bound struct {
	kind  string // "at most" or "at least"
	value float64
}

func atMost(value float64) bound  { return bound{"at most", value} }
func atLeast(value float64) bound { return bound{"at least", value} }

func (b bound) isMet(measured float64) bool {
	if b.kind == "at most" {
		return measured <= b.value
	}
	return measured >= b.value
}

// figure records a measured value and its goal. Figures are printed after the tables. A quick run
// records none.
func (p *plan) figure(name string, measured float64, goal bound) {
	if p.quick {
		return
	}
	result := "met"
	if !goal.isMet(measured) {
		result = "MISSED"
	}
	p.figures = append(p.figures, fmt.Sprintf("figure: %s: %s, goal %s %g: %s", name, formatFigure(measured), goal.kind, goal.value, result))
}

// formatFigure formats n with four significant digits, or in full if it is large.
func formatFigure(n float64) string {
	if n >= 1000 {
		return count(n)
	}
	return fmt.Sprintf("%.4g", n)
}
