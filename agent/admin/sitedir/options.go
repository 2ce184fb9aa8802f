package sitedir

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/install/service"
)

// options are values in TOML, by paths such as stream.NAME.retention. The value "" stands for an option that is not set.
type options map[string]string

// readOptions returns the options that the text of a config sets.
func readOptions(text []byte) (options, error) {
	values, err := config.ParseValues(config.MainFile, text)
	all := options{}
	for path, value := range siteconfig.ByPath(values) {
		all[path] = config.FormatValue(value)
	}
	return all, err
}

// parse returns the value of an option, or nil.
func (o options) parse(path string) any {
	values, _ := config.ParseValues("", []byte("value = "+o[path])) // it only fails for ""
	return values["value"]
}

// within returns the paths of the options that are set in a table, or the path itself if that is one.
func (o options) within(path string) (paths []string) {
	for _, p := range slices.Sorted(maps.Keys(o)) {
		if o[p] != "" && isWithin(p, path) {
			paths = append(paths, p)
		}
	}
	return paths
}

func isWithin(path, table string) bool { return strings.HasPrefix(path+".", table+".") }

// differences returns the sorted paths at which two sets of options differ.
func differences(a, b options) (paths []string) {
	both := maps.Clone(a)
	maps.Copy(both, b)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), func(path string) bool { return a[path] == b[path] })
}

var crlf = []byte("\r\n")

// editText sets options in the text of a config. It keeps the other lines, and the comments.
func editText(text []byte, changes options) ([]byte, error) {
	want, err := readOptions(text)
	if err != nil {
		return nil, err
	}
	maps.Copy(want, changes)
	lineEnd := []byte("\n")
	if bytes.Contains(text, crlf) {
		lineEnd = crlf
		text = bytes.ReplaceAll(text, crlf, []byte("\n"))
	}
	// An empty tls table stands for enabled = true, so one edit may call for another.
	for range 3 {
		have, err := readOptions(text)
		if err != nil {
			return nil, err
		}
		paths := differences(have, want)
		if len(paths) == 0 {
			return bytes.ReplaceAll(text, []byte("\n"), lineEnd), nil
		}
		for _, path := range paths {
			if text, err = editOption(text, path, want); err != nil {
				return nil, err
			}
		}
	}
	return nil, fmt.Errorf("%s can't be edited automatically: write its tables with headers, such as [mqtt]", config.MainFile)
}

// editOption gives one option the value that it has in want.
func editOption(text []byte, path string, want options) ([]byte, error) {
	table := path[:max(0, strings.LastIndexByte(path, '.'))]
	value := want.parse(path)
	switch {
	case isWithin(table, "stream"):
		return service.SetList(text, "stream", wantedStreams(text, want))
	case isListOfTables(value):
		return service.SetList(text, path, value.([]any))
	case value == nil && len(want.within(table)) == 0:
		return service.Remove(text, table)
	}
	if old, _ := readOptions(text); value == nil || isListOfTables(old.parse(path)) {
		var err error
		if text, err = service.SetList(text, path, nil); err != nil || value == nil { // it also removes a plain option
			return text, err
		}
	}
	return service.Set(text, path, value)
}

func isListOfTables(value any) bool {
	list, _ := value.([]any)
	return slices.ContainsFunc(list, func(entry any) bool {
		_, isTable := entry.(map[string]any)
		return isTable
	})
}

// wantedStreams returns the list [[stream]] for want. The streams that text has keep their order.
func wantedStreams(text []byte, want options) []any {
	values, _ := config.ParseValues("", text) // editText has parsed it
	existing, _ := values["stream"].([]any)
	var streams []any
	for _, entry := range existing {
		stream, _ := entry.(map[string]any)
		streams = append(streams, map[string]any{"name": stream["name"]})
	}
	for _, path := range want.within("stream") {
		name, option, _ := strings.CutLast(strings.TrimPrefix(path, "stream."), ".")
		if config.StreamIndex(streams, name) < 0 {
			streams = append(streams, map[string]any{"name": name})
		}
		streams[config.StreamIndex(streams, name)].(map[string]any)[option] = want.parse(path)
	}
	return slices.DeleteFunc(streams, func(stream any) bool {
		return want[fmt.Sprint("stream.", stream.(map[string]any)["name"], ".name")] == ""
	})
}
