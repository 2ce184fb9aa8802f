package siteconfig

import "cistern/agent/config/configdata"

// Effect is what a change does to the options of a site config, by their paths for [Draft.Set].
type Effect struct {
	Set      map[string]any             // nil is the default value; see config.IgnoreLocalKey
	Files    map[string]configdata.File // those that Set names
	Unset    []string                   // options, tables and streams that follow the local config again
	Replaces bool                       // so does everything that is not in Set
}

// Effect returns what the request does.
func (r *ChangeRequest) Effect() Effect {
	e := Effect{Replaces: r.Replacement != nil}
	own := *r
	own.Steps = nil
	for _, s := range r.Steps {
		if s.Unset {
			e.Unset = append(e.Unset, s.Path)
		} else {
			own.Steps = append(own.Steps, s)
		}
	}
	if d, err := own.Derive("", nil); err == nil { // otherwise the site rejects it
		e.Set = options(d)
		e.Files = d.Files
	}
	return e
}

// Between returns the Effect that turns one document into the next.
func Between(from, next *configdata.Document) Effect {
	e := Effect{Set: map[string]any{}, Files: next.Files}
	values := options(next)
	for _, path := range ChangedOptions(from, next) {
		if value, isSet := values[path]; isSet {
			e.Set[path] = value
		} else {
			e.Unset = append(e.Unset, path)
		}
	}
	return e
}

// RenameFiles replaces the name of each file in the values of options, which are by path, with the result of rename.
func RenameFiles(options map[string]any, rename func(option, name string) (string, error)) (err error) {
	for _, k := range fileOptions("", options) {
		if k.table[k.key], err = rename(k.option, k.path); err != nil {
			return err
		}
	}
	return nil
}
