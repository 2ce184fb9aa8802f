package human

import (
	"iter"
	"slices"
)

// Groups collects texts about named things, and groups the names that have the same text. Texts
// keep their order. The zero value is empty.
type Groups struct {
	texts []string
	names map[string][]string // by text
}

// Add adds a text about name. An empty text is ignored.
func (g *Groups) Add(name, text string) {
	if text == "" || slices.Contains(g.names[text], name) {
		return
	}
	if g.names == nil {
		g.names = map[string][]string{}
	}
	if g.names[text] == nil {
		g.texts = append(g.texts, text)
	}
	g.names[text] = append(g.names[text], name)
}

// All returns each text with its names.
func (g *Groups) All() iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for _, text := range g.texts {
			if !yield(text, g.names[text]) {
				return
			}
		}
	}
}
