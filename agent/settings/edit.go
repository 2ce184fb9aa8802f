package settings

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/config"
	"cistern/gossip/textfile"
)

// Editor takes an operator's changes. [Draft] implements it, and has the documentation.
type Editor interface {
	Set(path, value string) error
	Unset(path string) error
	Replace(text, dir string) error
}

// Draft is a document while an operator changes it.
type Draft struct {
	values map[string]any
	files  map[string]File
}

// ErrNotSet is the error of Unset for a key that the settings don't have.
var ErrNotSet = errors.New("is not in the site's settings")

func newDraft() *Draft { return &Draft{values: map[string]any{}, files: map[string]File{}} }

// Edit returns a draft with the text and files of a document.
func Edit(d *Document) (*Draft, error) {
	draft := newDraft()
	maps.Copy(draft.files, d.Files)
	return draft, toml.Unmarshal([]byte(d.Text), &draft.values)
}

// Replace replaces all values by those of a TOML text. Its keys may name files in dir, or else files that
// the draft has.
func (d *Draft) Replace(text, dir string) error {
	next := newDraft()
	if err := toml.Unmarshal([]byte(text), &next.values); err != nil {
		return syntaxError(err)
	}
	if err := next.addFiles(dir, d.files); err != nil {
		return err
	}
	*d = *next
	return nil
}

// syntaxError adds the position to an error of the TOML parser.
func syntaxError(err error) error {
	e, ok := errors.AsType[*toml.DecodeError](err)
	if !ok {
		return err
	}
	row, column := e.Position()
	return fmt.Errorf("line %d, column %d: %s", row, column, strings.TrimPrefix(e.Error(), "toml: "))
}

// Set sets a key, such as mqtt.keep_alive_max or stream.NAME.commit_window. A value that is not valid TOML is a string. If the
// key names a file, Set reads it.
func (d *Draft) Set(path, value string) error {
	step, err := newStep(path, value)
	if err != nil {
		return err
	}
	return d.apply(step)
}

// Step is a call of Set or Unset. Its effect must be the same in all versions: gateways check a Derivation by repeating it.
type Step struct {
	Path  string `json:"path"`
	Value string `json:"value,omitempty"` // with File: its name
	File  *File  `json:"file,omitempty"`
	Unset bool   `json:"unset,omitempty"`
}

// newStep returns the step for Set. It reads the file that the value names.
func newStep(path, value string) (Step, error) {
	key := path[strings.LastIndex(path, ".")+1:]
	if strings.HasPrefix(path, "stream.") && config.IsRetired("stream."+key) || config.IsRetired(path) {
		return Step{}, fmt.Errorf("%s %w: the gateway chooses this value", path, config.ErrRetired)
	}
	name, _ := parseValue(value).(string)
	if name == "" || !config.IsFileKey(key) {
		return Step{Path: path, Value: value}, nil
	}
	content, err := textfile.Read(name, plainBytesMax)
	if err != nil {
		return Step{}, fmt.Errorf("%s: %w", path, err)
	}
	return Step{Path: path, Value: filepath.Base(name), File: new(NewFile(content))}, nil
}

func (d *Draft) apply(s Step) error {
	if s.Unset {
		return d.Unset(s.Path)
	}
	table, key, err := d.find(s.Path, true)
	if err != nil {
		return err
	}
	if s.File == nil {
		table[key] = parseValue(s.Value)
		return nil
	}
	delete(table, key)
	d.dropUnused() // so that the new file can have the name of the old one
	table[key] = d.nameFile(s.Value, *s.File)
	return nil
}

// Unset removes a key, a table, or a stream. The gateways' own files then have the value again.
func (d *Draft) Unset(path string) error {
	if name, isStream := strings.CutPrefix(path, "stream."); isStream {
		list, _ := d.values["stream"].([]any)
		if i := indexOf(list, name); i >= 0 {
			d.values["stream"] = slices.Delete(list, i, i+1)
			d.removeEmpty(d.values)
			return nil
		}
	}
	table, key, err := d.find(path, false)
	if err != nil {
		return err
	}
	if _, isSet := table[key]; !isSet {
		return fmt.Errorf("%s %w", path, ErrNotSet)
	}
	delete(table, key)
	d.removeEmpty(d.values)
	return nil
}

// removeEmpty removes tables without keys.
func (d *Draft) removeEmpty(table map[string]any) {
	for key, v := range table {
		if inner, ok := v.(map[string]any); ok {
			d.removeEmpty(inner)
			if len(inner) == 0 {
				delete(table, key)
			}
		}
		if list, ok := v.([]any); ok && len(list) == 0 && key == "stream" {
			delete(table, key)
		}
	}
}

// find returns the table that has a key, and the last part of the key's path. It makes missing tables if create is set.
func (d *Draft) find(path string, create bool) (table map[string]any, key string, err error) {
	parts := strings.Split(path, ".")
	last := len(parts) - 1
	if slices.Contains(parts, "") {
		return nil, "", fmt.Errorf("%q is not a key; keys look like mqtt.keep_alive_max", path)
	}
	if parts[0] == "stream" && last > 0 {
		if last == 1 {
			return nil, "", fmt.Errorf("%s %w", path, ErrNotSet)
		}
		return d.findStream(strings.Join(parts[1:last], "."), create), parts[last], nil
	}
	table = d.values
	for _, part := range parts[:last] {
		next, isTable := table[part].(map[string]any)
		if table[part] != nil && !isTable {
			return nil, "", fmt.Errorf("%s: %s is not a table: change it with `cistern config edit`", path, part)
		}
		if next == nil {
			next = map[string]any{}
			if create {
				table[part] = next
			}
		}
		table = next
	}
	return table, parts[last], nil
}

// findStream returns the table of a stream. It adds a missing one if create is set.
func (d *Draft) findStream(name string, create bool) map[string]any {
	list, _ := d.values["stream"].([]any)
	if i := indexOf(list, name); i >= 0 {
		return list[i].(map[string]any)
	}
	table := map[string]any{"name": name}
	if create {
		d.values["stream"] = append(list, table)
	}
	return table
}

// indexOf returns the index of a stream, or -1.
func indexOf(streams []any, name string) int {
	return slices.IndexFunc(streams, func(v any) bool {
		table, _ := v.(map[string]any)
		return table["name"] == name
	})
}

// parseValue returns the value of a TOML expression, or the text itself, as for 64KiB or 1h. Shells remove the quotes of
// ["a:9092", "b:9092"], so [a:9092, b:9092] is the same list.
func parseValue(text string) any {
	var parsed struct{ V any }
	if toml.Unmarshal([]byte("V = "+text), &parsed) != nil {
		if !strings.HasPrefix(text, "[") || !strings.HasSuffix(text, "]") {
			return text
		}
		var list []any
		for part := range strings.SplitSeq(text[1:len(text)-1], ",") {
			list = append(list, strings.TrimSpace(part))
		}
		return list
	}
	switch parsed.V.(type) {
	case nil, time.Time, toml.LocalDate, toml.LocalTime, toml.LocalDateTime: // no key has such a value
		return text
	}
	return parsed.V
}

// addFiles reads the files that the values name, and replaces their paths by names. A file that is not in dir may be in known.
func (d *Draft) addFiles(dir string, known map[string]File) error {
	for _, k := range fileKeys(d.values) {
		name, err := d.addFileIn(dir, k.path)
		if f, isKnown := known[k.path]; errors.Is(err, os.ErrNotExist) && isKnown {
			name, err = d.nameFile(k.path, f), nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", k.key, err)
		}
		k.table[k.key] = name
	}
	return nil
}

// addFileIn is addFile for a path that may start at dir. If dir is "", only full paths are allowed.
func (d *Draft) addFileIn(dir, path string) (string, error) {
	switch {
	case filepath.IsAbs(path):
	case dir == "":
		return "", fmt.Errorf("the site has no file %q; write the full path of a new one: %w", path, os.ErrNotExist)
	default:
		path = filepath.Join(dir, path)
	}
	return d.addFile(path)
}

// addFile reads a file, and returns its name in the document.
func (d *Draft) addFile(path string) (string, error) {
	content, err := textfile.Read(path, plainBytesMax)
	if err != nil {
		return "", err
	}
	return d.nameFile(filepath.Base(path), NewFile(content)), nil
}

// nameFile adds a file, and returns its name: base, with a number if another file has that name.
func (d *Draft) nameFile(base string, f File) string {
	for n, name := 2, base; ; n, name = n+1, fmt.Sprintf("%d-%s", n, base) {
		if has, isTaken := d.files[name]; !isTaken || has.SHA256 == f.SHA256 {
			d.files[name] = f
			return name
		}
	}
}

// dropUnused removes the files that no key names.
func (d *Draft) dropUnused() {
	used := fileKeys(d.values)
	maps.DeleteFunc(d.files, func(name string, _ File) bool {
		return !slices.ContainsFunc(used, func(k fileKey) bool { return k.path == name })
	})
}

// Document returns the draft as the next revision of a site's settings. It has only the files that are in use.
func (d *Draft) Document(site string, revision int64, trial time.Duration) (*Document, error) {
	text, err := toml.Marshal(d.values)
	d.dropUnused()
	return &Document{Site: site, Revision: revision, Trial: trial, Text: string(text), Files: d.files}, err
}

// fileKey is a key that names a file.
type fileKey struct {
	table     map[string]any
	key, path string
}

// fileKeys returns the keys that name a file, in the values at any depth.
func fileKeys(v any) (all []fileKey) {
	switch v := v.(type) {
	case []any:
		for _, entry := range v {
			all = append(all, fileKeys(entry)...)
		}
	case map[string]any:
		for key, value := range v {
			if path, _ := value.(string); path != "" && config.IsFileKey(key) {
				all = append(all, fileKey{v, key, path})
			}
			all = append(all, fileKeys(value)...)
		}
	}
	return all
}

// Streams returns the keys that the document sets, for each of its streams. The document may be nil.
func (d *Document) Streams() map[string]map[string]any {
	all := map[string]map[string]any{}
	if d == nil {
		return all
	}
	var values struct{ Stream []map[string]any }
	_ = toml.Unmarshal([]byte(d.Text), &values) // errors are found by Folder.Check
	for _, s := range values.Stream {
		name, _ := s["name"].(string)
		all[name] = s
	}
	return all
}
