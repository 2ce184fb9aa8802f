package siteconfig

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/config"
)

// Merge sets the options in text, the contents of file, and leaves all others alone. Streams are merged by name, and routes into
// current as by [Routes.With]. Any other list is one option. It returns [configdata.Errors], or an error of e.
func Merge(e Editor, current Routes, file, text string) error {
	values, err := config.ParseValues(file, []byte(text))
	if err != nil {
		return err
	}
	if err := checkMerge(values, &fileSource{file: file, text: text}); err != nil {
		return err
	}
	all := ByPath(values)
	for _, path := range slices.Sorted(maps.Keys(all)) {
		value := all[path]
		if name, _ := value.(string); name != "" && config.IsFileOption(path) && !filepath.IsAbs(name) {
			value = filepath.Join(filepath.Dir(file), name)
		}
		if routes, isList := value.([]any); isList && path == routesOption {
			err = e.SetRoutes(current, current.With(routes))
		} else {
			err = e.Set(path, config.FormatValue(value))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkMerge returns an error for what a merge would get wrong without anyone noticing. The gateway finds the other errors.
func checkMerge(values map[string]any, from *fileSource) error {
	if len(ByPath(values)) == 0 {
		return from.errorAt("", "write the options, routes or streams to change", "has no options")
	}
	if _, isSet := values[config.IgnoreLocalKey]; isSet {
		return from.errorAt(config.IgnoreLocalKey, "set those options to their defaults instead", "can't be merged")
	}
	streams, _ := values["stream"].([]any)
	if err := checkStreamNames(streams, from); err != nil {
		return err
	}
	routes, _ := config.Flatten("", values)[routesOption].([]any)
	for i, route := range routes {
		if filter := filterOf(route); filter == "" || Routes(routes).index(filter) != i {
			return from.errorAt(entryPath(routesOption, i), `give it a filter of its own, such as filter = "alarms/#"`, "has no filter, or the same filter as a route above")
		}
	}
	for _, k := range fileOptions("", values) {
		if strings.Contains(k.option, "[") && !strings.HasPrefix(k.path, config.LocalFilePrefix) {
			return from.errorAt(k.option, "write "+config.LocalFilePrefix+k.path+" for each gateway's own file, or apply the whole site config without --merge",
				"names a file in a list, which a merge can't send")
		}
	}
	return nil
}
