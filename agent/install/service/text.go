package service

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"cistern/agent/config"
	"cistern/gossip/base/textfile"
)

// statement is a table header, a key-value pair or a comment.
type statement struct {
	path       string // such as site.key_file; "" for a comment
	table      string // the enclosing table; equal to path for a header
	begin, end int    // byte range of its lines, excluding trailing blank lines
}

// statements returns the statements of a TOML text that ends with a line break.
func statements(text []byte) (all []statement, err error) {
	parser := unstable.Parser{KeepComments: true}
	parser.Reset(text)
	table := ""
	for parser.NextExpression() {
		n := parser.Expression()
		at := n.Raw.Offset
		path := ""
		if n.Kind != unstable.Comment {
			var parts []string
			for keys := n.Key(); keys.Next(); {
				at = keys.Node().Raw.Offset
				parts = append(parts, string(keys.Node().Data))
			}
			path = strings.Join(parts, ".")
			if n.Kind == unstable.KeyValue {
				path = strings.TrimPrefix(table+"."+path, ".")
			} else {
				table = path
			}
		}
		all = append(all, statement{path: path, table: table, begin: bytes.LastIndexByte(text[:at], '\n') + 1})
	}
	next := len(text)
	for i := range slices.Backward(all) {
		last := len(bytes.TrimRight(text[:next], " \t\r\n"))
		all[i].end = last + bytes.IndexByte(text[last:], '\n') + 1
		next = all[i].begin
	}
	return all, parser.Error()
}

// plain converts text to UTF-8 and makes sure that it is empty or ends with a newline.
func plain(text []byte) []byte {
	text = slices.Clone(textfile.Plain(text))
	if len(text) > 0 && !bytes.HasSuffix(text, []byte("\n")) {
		text = append(text, '\n')
	}
	return text
}

// Set sets an option, such as site.key_file, in the text of a configuration, preserving all other lines and
// comments. The value is a string, a number, a bool or a slice of these. For arrays of tables, such as
// [[stream]], use [SetList].
func Set(text []byte, key string, value any) ([]byte, error) {
	text = plain(text)
	all, err := statements(text)
	if err != nil {
		return nil, fmt.Errorf("can't set %s: %w", key, err)
	}
	table := key[:max(0, strings.LastIndexByte(key, '.'))]
	place := statement{table: table, begin: len(text), end: len(text)}
	header := "\n[" + table + "]\n"
	for _, s := range all {
		if s.path == key {
			place = s
			header = ""
			break
		}
		if isIn(s.path, table) && (s.table == "" || isIn(table, s.table)) { // the table's header or one of its options
			place = statement{table: s.table, begin: s.end, end: s.end}
			header = ""
		}
	}
	line := header + strings.TrimPrefix(key, place.table+".") + " = " + format(value) + "\n"
	text = slices.Concat(text[:place.begin], []byte(line), text[place.end:])
	if err := toml.Unmarshal(text, new(map[string]any)); err != nil {
		return nil, fmt.Errorf("can't set %s: write [%s] as a table with a header: %w", key, table, err)
	}
	return text, nil
}

// Remove removes options or entire tables from the text of a configuration. Comment lines are preserved.
func Remove(text []byte, keys ...string) ([]byte, error) {
	return removeIf(plain(text), func(s statement) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return isIn(s.path, key) })
	})
}

// removeIf removes the statements for which removed returns true. It calls removed for each statement in
// order.
func removeIf(text []byte, removed func(statement) bool) (rest []byte, err error) {
	all, err := statements(text)
	if err != nil {
		return nil, err
	}
	from := 0
	for _, s := range all {
		if !removed(s) {
			continue
		}
		if s.path == s.table && bytes.HasSuffix(text[:s.begin], []byte("\n\n")) { // also remove the blank line above a header
			s.begin--
		}
		rest = append(rest, text[from:s.begin]...)
		from = s.end
	}
	return append(rest, text[from:]...), nil
}

// isIn reports whether path is table or inside it.
func isIn(path, table string) bool { return strings.HasPrefix(path+".", table+".") }

// format returns a value as TOML. Strings get double quotes, as in all samples.
func format(value any) string {
	words, isWords := value.([]string)
	if !isWords {
		return config.FormatValue(value)
	}
	var list []any
	for _, word := range words {
		list = append(list, word)
	}
	return config.FormatValue(list)
}
