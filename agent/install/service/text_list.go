package service

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"cistern/agent/config"
)

// SetList sets an array of tables, such as mqtt.route, in the text of a configuration. Each entry is a map[string]any. The entries
// go where the first one was, or else at the end. Those that the text already has keep their lines and their comments.
func SetList(text []byte, key string, entries []any) ([]byte, error) {
	text = plain(text)
	blocks, err := listBlocks(text, key)
	if err != nil {
		return nil, fmt.Errorf("can't set %s: %w", key, err)
	}
	if len(blocks) == 0 {
		if text, err = Remove(text, key); err != nil { // it may be written on one line
			return nil, err
		}
		blocks = []block{{begin: len(text), end: len(text)}}
	}
	out := slices.Clone(bytes.TrimRight(text[:blocks[0].begin], "\n"))
	if len(out) > 0 {
		out = append(out, '\n')
	}
	for _, entry := range entries {
		out = append(out, '\n')
		if i := slices.IndexFunc(blocks, func(b block) bool { return reflect.DeepEqual(b.value, entry) }); i >= 0 {
			out = append(out, text[blocks[i].begin:blocks[i].end]...)
		} else {
			out = appendEntry(out, key, entry)
		}
	}
	for i, b := range blocks {
		between := text[b.end:]
		if i+1 < len(blocks) {
			between = bytes.TrimSuffix(text[b.end:blocks[i+1].begin], []byte("\n")) // the blank line above an entry
		}
		out = append(out, between...)
	}
	return out, nil
}

// block is an entry of an array of tables, with the comments right above it.
type block struct {
	begin, end int
	value      any
}

func listBlocks(text []byte, key string) (blocks []block, err error) {
	all, err := statements(text)
	if err != nil {
		return nil, err
	}
	for i, s := range all {
		switch isHeader := s.path == key && s.table == key; {
		case isHeader:
			begin := s.begin
			for j := i - 1; j >= 0 && all[j].path == "" && all[j].end == begin; j-- {
				begin = all[j].begin
			}
			blocks = append(blocks, block{begin: begin, end: s.end})
		case len(blocks) > 0 && isIn(s.path, key):
			blocks[len(blocks)-1].end = s.end
		}
	}
	for i, b := range blocks {
		values, _ := config.ParseValues("", text[b.begin:b.end]) // after an error, the entry is written anew
		if list, _ := config.Flatten("", values)[key].([]any); len(list) == 1 {
			blocks[i].value = list[0]
		}
	}
	return blocks, nil
}

// appendEntry appends an entry of an array of tables, starting with the option that identifies it.
func appendEntry(text []byte, key string, entry any) []byte {
	table, _ := entry.(map[string]any)
	rank := func(option string) int { return -slices.Index([]string{"name", "filter", "address"}, option) }
	text = fmt.Appendf(text, "[[%s]]\n", key)
	for _, option := range slices.SortedFunc(maps.Keys(table), func(a, b string) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a, b)) }) {
		text = fmt.Appendf(text, "%s = %s\n", option, config.FormatValue(table[option]))
	}
	return text
}
