package sitedir

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/aymanbagabas/go-udiff"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
)

// Preview is what a change does to a site, as far as its directory tells.
type Preview struct {
	Diff     string // lines that start with +, - or a space
	Restarts bool   // false for a site without a directory
}

// Routes returns the routes in the directory. d may be nil.
func (d *Dir) Routes() (siteconfig.Routes, error) {
	text, _, err := d.readConfig()
	return siteconfig.RoutesOf(layersOf(text)), err
}

func layersOf(text []byte) config.Layers {
	return config.Layers{Local: []configdata.Text{{Name: config.MainFile, Text: string(text)}}}
}

// Preview checks a change against the directory, and describes it. It returns [configdata.Errors] if the change is invalid,
// with their positions in text, the contents of file, if it came from one. d may be nil, which leaves most checks to the site.
func (d *Dir) Preview(e siteconfig.Effect, file, text string) (preview Preview, err error) {
	s := new(state)
	if d != nil {
		if s, err = readState(d.Path); err != nil {
			return preview, err
		}
	}
	p, err := d.plan(e, s)
	if err != nil {
		return preview, err
	}
	if preview.Diff, err = p.diff(); err != nil || d == nil {
		return preview, err
	}
	edited, err := editText(p.text, p.patch.Options)
	if err != nil {
		return preview, err
	}
	before, _ := config.Parse(config.MainFile, p.text) // it was valid for Open
	after, err := config.Parse(config.SiteConfigName, edited)
	errs, _ := errors.AsType[configdata.Errors](err)
	for _, e := range errs {
		e.Line, e.Column = 0, 0 // in a text that the operator has not seen
	}
	for _, path := range slices.Sorted(maps.Keys(e.Set)) {
		if config.ScopeOf(path) != config.SiteWide {
			errs = append(errs, &configdata.Error{File: config.SiteConfigName, Key: path, Problem: "belongs to one gateway, and can't be set for the site", Hint: "change it on the cards"})
		}
		preview.Restarts = preview.Restarts || (config.IsFileOption(path) && !config.IsLive(path))
	}
	if len(errs) > 0 {
		layersOf(edited).Locate(errs, file, []byte(text))
		return preview, errs
	}
	preview.Restarts = preview.Restarts || len(before.NeedsRestart(&after)) > 0
	return preview, nil
}

// diff describes the patch. An option or a file that has its value already is listed too, since the site may lack it.
func (p *planner) diff() (string, error) {
	var b strings.Builder
	for _, path := range slices.Sorted(maps.Keys(p.patch.Options)) {
		b.WriteString(diffLines(describe(p.current, path), describe(p.patch.Options, path), true))
	}
	for _, path := range p.effect.Unset {
		fmt.Fprintf(&b, " %s follows the local config again\n", path)
		if config.IsFileOption(path) {
			b.WriteString(" that is the file on the cards, without what you have changed since they were made\n")
		}
	}
	if p.effect.Replaces {
		b.WriteString(" all other options follow the local config again\n")
	}
	for _, name := range slices.Sorted(maps.Keys(p.patch.Files)) {
		content := p.patch.Files[name]
		if !slices.Contains(p.restored, name) {
			fmt.Fprintf(&b, " the file %s is sent\n", name)
		}
		if p.dir == nil || p.current.parse("mqtt.acl_file") != name { // other files may be secret
			continue
		}
		old, err := p.dir.read(name)
		if err != nil {
			return "", err
		}
		if withoutCR(old) != withoutCR(content) {
			b.WriteString(diffLines(withoutCR(old), withoutCR(content), false))
		}
	}
	return b.String(), nil
}

func withoutCR(text []byte) string { return strings.ReplaceAll(string(text), "\r\n", "\n") }

// describe returns a line for an option, or one for each entry of a list of tables.
func describe(o options, path string) (lines string) {
	value := o.parse(path)
	switch {
	case value == nil:
		return ""
	case !isListOfTables(value):
		return path + " = " + o[path] + "\n"
	}
	for _, entry := range value.([]any) {
		lines += path + " " + config.FormatValue(entry) + "\n"
	}
	return lines
}

// diffLines returns the lines that differ between two texts, and with context all others too.
func diffLines(before, after string, withContext bool) (diff string) {
	if before == after {
		for line := range strings.Lines(before) {
			diff += " " + line
		}
		return diff
	}
	context := 0
	if withContext {
		context = len(before)
	}
	unified, _ := udiff.ToUnified("", "", before, udiff.Lines(before, after), context) // the edits are consistent
	_, hunks, _ := strings.Cut(unified, "+++ \n")
	for line := range strings.Lines(hunks) {
		if strings.ContainsAny(line[:1], "+- ") {
			diff += line
		}
	}
	return diff
}
