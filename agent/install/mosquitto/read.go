package mosquitto

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/base/textfile"
)

const maxConfSize = 1 << 20 // bytes per configuration file

// directive is one line of a mosquitto.conf.
type directive struct {
	file    string
	line    int
	written string // the name as written in the file
	name    string // the key in specs, which is the same for all aliases
	value   string // the value that Mosquitto parses from the rest of the line; see the syntax functions
	handled bool   // it was converted, or has a note
	// stray is set if an include_dir added listeners between this line and its own listener. Mosquitto 2.0
	// may or may not apply such a line, because it has reallocated its list of listeners.
	stray bool
}

// section holds the directives of one listener, one bridge or the whole broker, in the order that Mosquitto
// reads them.
type section []*directive

// all returns the directives with the given name.
func (s section) all(name string) (found section) {
	for _, d := range s {
		if d.name == name {
			found = append(found, d)
		}
	}
	return found
}

// find returns the last directive with the given name, which takes precedence, or nil.
func (s section) find(name string) *directive {
	for _, d := range slices.Backward(s) {
		if d.name == name {
			return d
		}
	}
	return nil
}

// value returns the value of the last directive with the given name, or "".
func (s section) value(name string) string { return s.find(name).text() }

// text returns the value, or "" if d is nil.
func (d *directive) text() string {
	if d == nil {
		return ""
	}
	return d.value
}

// position returns the file and the line.
func (d *directive) position() string { return fmt.Sprintf("%s:%d", d.file, d.line) }

// isTrue reports whether a boolean directive is present and true.
func (d *directive) isTrue() bool { return d.text() == "true" }

// isFalse reports whether a boolean directive is present and false.
func (d *directive) isFalse() bool { return d.text() == "false" }

// number returns the value of a numeric directive, or 0 if d is nil.
func (d *directive) number() int64 { return atoi(d.text()) }

// invalidLine is a line that would keep Mosquitto from starting.
type invalidLine struct {
	*directive
	err error
}

// conf is a parsed mosquitto.conf with its included files.
type conf struct {
	dir string // absolute path of the main file's directory

	general section
	// defaults holds the directives of the default listener: port, bind_address, and any listener directives
	// above the first listener line in a file. An included file does not continue the previous file's
	// listener or bridge.
	defaults  section
	listeners []section // each starts with its listener line
	bridges   []section // each starts with its connection line
	invalid   []invalidLine
}

// readConf parses a mosquitto.conf, following src/conf.c of Mosquitto 2.0. It only returns an error if the
// main file cannot be read, in which case the conf is empty.
func readConf(path string) (*conf, error) {
	dir, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return &conf{}, err
	}
	c := &conf{dir: dir}
	return c, c.read(path, false)
}

// perListener reports whether each listener has its own security directives.
func (c *conf) perListener() bool { return c.general.find("per_listener_settings").isTrue() }

// sections returns all sections.
func (c *conf) sections() []section {
	return slices.Concat([]section{c.general, c.defaults}, c.listeners, c.bridges)
}

// fileParser holds the state that Mosquitto keeps while reading one file.
type fileParser struct {
	*conf
	included         bool
	listener, bridge int // index of the current one; -1 for none
	hasPlugin        bool
}

func (c *conf) read(path string, included bool) error {
	text, err := textfile.Read(path, maxConfSize)
	if err != nil {
		return err
	}
	p := fileParser{conf: c, included: included, listener: -1, bridge: -1}
	n := 0
	for line := range strings.Lines(string(text)) {
		n++
		if line[0] == '#' || line[0] == '\r' {
			continue
		}
		name, rest := cutWord(strings.TrimRight(line, "\r\n"))
		if name == "" {
			continue
		}
		d := &directive{file: path, line: n, written: name, name: canonicalName(name)}
		if err := p.parse(d, rest); err != nil {
			c.invalid = append(c.invalid, invalidLine{d, err})
		}
	}
	return nil
}

// cutWord returns the first word of text and whatever follows the space after it. In a mosquitto.conf only
// spaces separate words, and quotes have no special meaning.
func cutWord(text string) (word, rest string) {
	word, rest, _ = strings.Cut(strings.TrimLeft(text, " "), " ")
	return word, rest
}

// words splits text into words in the same way as cutWord.
func words(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ' ' })
}

// parse sets the value of a directive, and adds it to its section. It returns an error if Mosquitto would
// reject the line.
func (p *fileParser) parse(d *directive, rest string) error {
	spec, ok := specs[d.name]
	if !ok {
		return unknownError(d.written)
	}
	value, err := spec.syntax(rest)
	if err != nil {
		return err
	}
	d.value = value
	if err := p.begin(d); err != nil {
		return err
	}
	s, err := p.sectionOf(spec.scope)
	if err != nil {
		return err
	}
	if first := s.find(d.name); first != nil && spec.repeat == once {
		return fmt.Errorf("it is already set at %s", first.position())
	}
	d.stray = p.listener >= 0 && p.listener < len(p.listeners)-1 && s == &p.listeners[p.listener]
	*s = append(*s, d)
	if d.name == "include_dir" && !p.included {
		return p.include(d)
	}
	return nil
}

func unknownError(name string) error {
	switch {
	case strings.HasPrefix(strings.TrimLeft(name, "\t"), "#"):
		return errors.New("a comment must begin in the first column")
	case strings.Contains(name, "\t"):
		return errors.New("it has a tab where only spaces are allowed")
	}
	return errors.New("there is no such directive")
}

// begin handles the directives that start a section or depend on the lines above them.
func (p *fileParser) begin(d *directive) error {
	switch d.name {
	case "listener":
		p.listener = len(p.listeners)
		p.listeners = append(p.listeners, nil)
	case "connection":
		duplicate := slices.ContainsFunc(p.bridges, func(b section) bool { return b[0].value == d.value })
		p.bridge = len(p.bridges)
		p.bridges = append(p.bridges, nil)
		if duplicate { // keep the section, so that its other lines are not reported too
			p.invalid = append(p.invalid, invalidLine{d, errors.New("another bridge has this name")})
		}
	case "plugin", "global_plugin", "plugin_load":
		p.hasPlugin = true
	case "plugin_opt_*", "auth_plugin_deny_special_chars":
		if !p.hasPlugin {
			return errors.New("it must follow a plugin line in the same file")
		}
	case "mount_point":
		if len(p.listeners) == 0 {
			return errors.New("it must follow a listener line")
		}
	case "per_listener_settings":
		if d.isTrue() && slices.ContainsFunc(slices.Concat(p.sections()...), isSecurityDirective) {
			return errors.New("it must come before all other security settings")
		}
	}
	return nil
}

func isSecurityDirective(d *directive) bool {
	return specs[d.name].scope == scopeSecurity || d.name == "check_retain_source"
}

// sectionOf returns the section to which a directive belongs at this point of the file.
func (p *fileParser) sectionOf(s scope) (*section, error) {
	switch {
	case s == scopeBridge && p.bridge < 0:
		return nil, errors.New("it must follow a connection line in the same file")
	case s == scopeBridge:
		return &p.bridges[p.bridge], nil
	case s == scopeGeneral, s == scopeSecurity && !p.perListener():
		return &p.general, nil
	case s == scopeDefaultListener, p.listener < 0:
		return &p.defaults, nil
	}
	return &p.listeners[p.listener], nil
}

// include reads the files of an include_dir.
func (c *conf) include(d *directive) error {
	d.handled = true
	dir, err := c.locate(d.value)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	slices.SortFunc(entries, func(a, b os.DirEntry) int { return compareIncluded(a.Name(), b.Name()) })
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".conf") || e.Name() == ".conf" {
			continue
		}
		if err := c.read(filepath.Join(dir, e.Name()), true); err != nil {
			return err
		}
	}
	return nil
}

// compareIncluded orders file names the way src/conf_includedir.c does: it compares the first differing byte
// alphabetically, with uppercase first on a tie. B.conf therefore sorts after a.conf and before b.conf.
func compareIncluded(a, b string) int {
	upper := func(c byte) byte {
		if 'a' <= c && c <= 'z' {
			return c - 'a' + 'A'
		}
		return c
	}
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return cmp.Or(cmp.Compare(upper(a[i]), upper(b[i])), cmp.Compare(a[i], b[i]))
		}
	}
	return cmp.Compare(len(a), len(b))
}

// containerDirs are the directories in which Mosquitto container images keep their configuration.
var containerDirs = []string{"/mosquitto/config", "/etc/mosquitto"}

// locate returns the absolute path of a file or directory that a directive names, or an error if there is none.
//
// Mosquitto resolves relative paths against its working directory, which is unknown here. locate tries the
// main file's directory and the current working directory, and fails if they yield different files. A path
// from inside a container is mapped to the main file's directory, which is usually the one mounted there.
func (c *conf) locate(path string) (string, error) {
	var candidates []string
	if filepath.IsAbs(path) {
		candidates = []string{cmp.Or(c.outsideContainer(path), path)}
	} else {
		fromHere, _ := filepath.Abs(path)
		candidates = []string{filepath.Join(c.dir, path), fromHere}
	}
	var found string
	var foundInfo os.FileInfo
	var firstErr error
	for _, candidate := range candidates {
		info, err := os.Stat(candidate)
		switch {
		case err != nil:
			firstErr = cmp.Or(firstErr, err)
		case found == "":
			found = candidate
			foundInfo = info
		case !os.SameFile(info, foundInfo):
			return "", fmt.Errorf("the relative path can mean %s or %s", found, candidate)
		}
	}
	switch {
	case found != "":
		return found, nil
	case strings.Contains(path, " #"):
		return "", fmt.Errorf("%w (a comment after a path is part of the path)", firstErr)
	}
	return "", firstErr
}

// outsideContainer maps a path inside a container to this host. It returns "" for any other path.
func (c *conf) outsideContainer(path string) string {
	if _, err := os.Lstat(path); !errors.Is(err, os.ErrNotExist) {
		return ""
	}
	for _, dir := range containerDirs {
		if rest, ok := strings.CutPrefix(path, dir+"/"); ok {
			return filepath.Join(c.dir, rest)
		}
	}
	if rest, ok := strings.CutPrefix(path, "/mosquitto/"); ok && filepath.Base(c.dir) == "config" {
		return filepath.Join(filepath.Dir(c.dir), rest)
	}
	return ""
}
