package sitedir

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/atomicfile"
)

// patch is a change to a directory.
//
// Its JSON is stored in the site's directory.
type patch struct {
	Options options           `json:"options,omitempty"`
	Files   map[string][]byte `json:"files,omitempty"` // by name; nil for a file that does not exist
}

// changesLogin reports whether the patch changes how the site, and so its operator, connects to Kafka.
func (p *patch) changesLogin() bool {
	for path := range p.Options {
		if isWithin(path, "uplink.kafka") || isWithin(path, "uplink.proxy") {
			return true
		}
	}
	return false
}

// planner turns a [siteconfig.Effect] into a patch.
type planner struct {
	dir      *Dir // nil for a site without a directory
	text     []byte
	current  options
	effect   siteconfig.Effect
	patch    patch
	restored []string // the files in patch that get back the content that the cards have
}

// plan works out the patch for an effect. It only reads.
func (d *Dir) plan(e siteconfig.Effect, s *state) (p *planner, err error) {
	p = &planner{dir: d, effect: e, patch: patch{Options: options{}, Files: map[string][]byte{}}}
	if p.text, p.current, err = d.readConfig(); err != nil {
		return nil, err
	}
	for path, o := range s.Overrides {
		if isEditedSince := p.current[path] != o.Site; p.unsets(path) && !isEditedSince {
			p.patch.Options[path] = o.Local
		}
	}
	if err := p.restoreFiles(s.Files); err != nil {
		return nil, err
	}
	values := options{}
	for path, value := range e.Set {
		if value != nil {
			values[path] = config.FormatValue(value)
			continue
		}
		for _, inner := range slices.Concat(p.current.within(path), p.patch.Options.within(path)) {
			p.patch.Options[inner] = ""
		}
	}
	for _, path := range slices.Sorted(maps.Keys(values)) {
		option := map[string]any{path: values.parse(path)} // a copy
		if err := siteconfig.RenameFiles(option, p.placeFile); err != nil {
			return nil, err
		}
		p.patch.Options[path] = config.FormatValue(option[path])
	}
	return p, nil
}

// unsets reports whether an option follows the local config again.
func (p *planner) unsets(path string) bool {
	_, isSet := p.effect.Set[path]
	isNamed := slices.ContainsFunc(p.effect.Unset, func(table string) bool { return isWithin(path, table) })
	return !isSet && (p.effect.Replaces || isNamed)
}

// restoreFiles gives the files of options that are unset the content that they had before a change overwrote them.
func (p *planner) restoreFiles(overwritten overrides) error {
	for path := range p.current {
		name := p.fileOf(path)
		o, isOverwritten := overwritten[name]
		_, getsOtherValue := p.patch.Options[path]
		if !isOverwritten || !p.unsets(path) || getsOtherValue {
			continue
		}
		content, err := p.read(name)
		if err != nil {
			return err
		}
		if string(content) == o.Site { // otherwise it was edited since
			p.patch.Files[name] = []byte(o.Local)
			p.patch.Options[path] = p.current[path] // see changesLogin
			p.restored = append(p.restored, name)
		}
	}
	return nil
}

// fileOf returns the name of the file that an option has now, or "".
func (p *planner) fileOf(option string) string {
	if !config.IsFileOption(option) {
		return ""
	}
	name, _ := p.current.parse(option).(string)
	return strings.TrimPrefix(name, config.PackageDir+"/")
}

// readConfig returns the text of the directory's config and its options, which are empty if d is nil.
func (d *Dir) readConfig() (text []byte, all options, err error) {
	if d != nil {
		if text, err = d.read(config.MainFile); err != nil {
			return nil, nil, err
		}
	}
	all, err = readOptions(text)
	return text, all, err
}

func (p *planner) read(name string) ([]byte, error) {
	if content, isPlanned := p.patch.Files[name]; isPlanned || p.dir == nil {
		return content, nil
	}
	return p.dir.read(name)
}

// placeFile chooses the name in the directory for a file of the site config, and adds it to the patch.
func (p *planner) placeFile(option, name string) (string, error) {
	if local, isLocal := strings.CutPrefix(name, config.LocalFilePrefix); isLocal {
		return local, nil
	}
	file := p.effect.Files[name]
	own := p.fileOf(option)
	if p.mayOverwrite(option, own) && file.Content != nil {
		p.patch.Files[own] = file.Content
		return own, nil
	}
	if secretOption.MatchString(option) && !ignoredName.MatchString(name) {
		name += ".password"
	}
	for n, candidate := 2, name; ; n, candidate = n+1, fmt.Sprintf("%d-%s", n, name) {
		content, err := p.read(candidate)
		switch {
		case err != nil: // such as a directory with that name
		case content != nil && configdata.Checksum(content) == file.SHA256:
			return candidate, nil
		case content != nil:
		case file.Content == nil:
			return "", fmt.Errorf("it lacks the file %s, which the site has for %s", name, option)
		default:
			p.patch.Files[candidate] = file.Content
			return candidate, nil
		}
		if n > maxCopies {
			return "", fmt.Errorf("no name is free for the file %s: %w", name, err)
		}
	}
}

// A secret must get a name that the .gitignore of a site's directory covers.
var (
	secretOption = regexp.MustCompile(`(password|key|token|credentials)_file$`)
	ignoredName  = regexp.MustCompile(`password|\.key$`)
)

// maxCopies limits the search for a file name.
const maxCopies = 1000

// mayOverwrite reports whether an option's new file may replace the one that it names now. The password file is never replaced:
// it has the revocations, and under another name the card command knows that it may lack them.
func (p *planner) mayOverwrite(option, name string) bool {
	if !filepath.IsLocal(name) || option == "mqtt.password_file" {
		return false
	}
	uses := 0
	for _, value := range p.current {
		uses += strings.Count(value, name+`"`)
	}
	return uses == 1
}

// apply writes a patch, and returns the one that undoes it. It notes the previous values in s.
func (d *Dir) apply(p patch, s *state) (undo patch, err error) {
	text, current, err := d.readConfig()
	if err != nil {
		return undo, err
	}
	edited, err := editText(text, p.Options)
	if err != nil {
		return undo, err
	}
	undo = patch{Options: options{}, Files: map[string][]byte{}}
	for path, value := range p.Options {
		undo.Options[path] = current[path]
		s.Overrides.note(path, current[path], value)
	}
	var obsolete []string
	for name, content := range p.Files { // before the config that names them
		if undo.Files[name], err = d.read(name); err != nil {
			return undo, err
		}
		if undo.Files[name] != nil && content != nil {
			s.Files.note(name, string(undo.Files[name]), string(content))
		}
		if content == nil {
			obsolete = append(obsolete, name)
		} else if err := d.write(name, undo.Files[name], content); err != nil {
			return undo, err
		}
	}
	err = d.write(config.MainFile, text, edited)
	for _, name := range obsolete {
		if err == nil && !bytes.Contains(edited, []byte(name+`"`)) {
			err = os.Remove(d.file(name))
		}
	}
	return undo, err
}

// write leaves a file alone if it has the content already, so that it keeps its encoding.
func (d *Dir) write(name string, current, content []byte) error {
	if current != nil && bytes.Equal(current, content) {
		return nil
	}
	return atomicfile.WriteBytes(d.file(name), content)
}
