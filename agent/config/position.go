package config

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/pelletier/go-toml/v2/unstable"
)

// position is a location in a file.
type position struct {
	file         string
	line, column int // 1-based
}

// positions returns the position of every key in a valid TOML text, indexed by paths such as
// stream[1].commit_window.
func positions(in input) map[string]position {
	at := map[string]position{}
	entries := map[string]int{}
	table := ""
	var parser unstable.Parser
	parser.Reset(in.text)

	// addKey records the first position of each part of a dotted key and returns the key's path. In the path,
	// an array of tables is followed by the index of its latest entry. If isNew is set, the key starts a new
	// entry.
	addKey := func(path string, keys unstable.Iterator, isNew bool) string {
		for keys.Next() {
			start := parser.Shape(keys.Node().Raw).Start
			place := position{in.file, start.Line, start.Column}
			path = join(path, string(keys.Node().Data))
			at[path] = cmp.Or(at[path], place)
			if isNew && keys.IsLast() {
				entries[path]++
			}
			if n := entries[path]; n > 0 {
				path = fmt.Sprintf("%s[%d]", path, n-1)
				at[path] = cmp.Or(at[path], place)
			}
		}
		return path
	}
	var addKeyValue func(table string, n *unstable.Node)
	addKeyValue = func(table string, n *unstable.Node) {
		path := addKey(table, n.Key(), false)
		value := n.Value()
		for keys := value.Children(); value.Kind == unstable.InlineTable && keys.Next(); {
			addKeyValue(path, keys.Node())
		}
	}
	for parser.NextExpression() {
		switch n := parser.Expression(); n.Kind {
		case unstable.Table, unstable.ArrayTable:
			table = addKey("", n.Key(), n.Kind == unstable.ArrayTable)
		case unstable.KeyValue:
			addKeyValue(table, n)
		}
	}
	return at
}

func join(table, key string) string {
	if table == "" {
		return key
	}
	return table + "." + key
}

// split splits a path into its table and the key in it.
func split(path string) (table, key string) {
	dot := strings.LastIndexByte(path, '.')
	return path[:max(dot, 0)], path[dot+1:]
}
