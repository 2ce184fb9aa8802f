package mosquitto

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/base/sys"
	"cistern/gossip/base/textfile"
)

// Options describes where the configuration will be used.
type Options struct {
	Data   string // the data directory; "" for the default
	HasACL bool   // the gateway keeps its acl_file in [mqtt], so each listener must name its own ACL
	// Copy stores a file for the gateway and returns the name that refers to it. name is a suggestion. If
	// Copy is nil, the configuration refers to Mosquitto's own files.
	Copy func(name string, content []byte) string
	// Save writes a file that a bridge needs but Mosquitto does not have, such as a password file, and
	// returns its path. The file must be readable only by its owner. name is a suggestion. Save is only used
	// if Copy is nil. If both are nil, needing such a file is a difference.
	Save func(name string, content []byte) (string, error)
	// Accept lists the IDs of the differences that the user has accepted; see Note.ID. It does not affect the
	// configuration.
	Accept []string
}

// Result is the configuration of a gateway that replaces a Mosquitto.
type Result struct {
	Text   string // TOML, with the notes as comments at its top
	Tables string // all tables in Text except [gateway], [mqtt], [status] and [log]
	Notes  []Note // sorted by kind, file and line
	// Certificates maps the name of each copied certificate, key or CRL to the path of the original, which
	// may be renewed later.
	Certificates map[string]string
}

// noUpstream explains a result that has nowhere to send its backlog yet.
const noUpstream = `There is no upstream yet. Until you add [uplink.kafka] or [uplink.mqtt], all messages are kept for it: they may ` +
	`have at most 1 MB, and once they have filled the disk, they are no longer acknowledged. To use the gateway only as a broker, ` +
	`add a [[stream]] with name = "mqtt" and drain = false.`

// Import converts the mosquitto.conf at path. Differences are not errors here; see Result.Err. Import returns
// an error if the file cannot be read or if Options.Accept names a line that has no difference.
func Import(path string, o Options) (*Result, error) {
	parsed, err := readConf(path)
	if err != nil {
		return nil, err
	}
	c := &converter{conf: parsed, Options: o, certificates: map[string]string{}}
	for _, line := range parsed.invalid {
		c.reject(line.directive, "%s", line.err)
	}
	c.convertGeneral()
	listeners := c.convertListeners()
	for _, b := range c.bridges {
		c.convertBridge(b)
	}
	log := c.convertLog()
	c.classifyRest()
	if err := accept(c.notes, o.Accept); err != nil {
		return nil, err
	}
	slices.SortStableFunc(c.notes, func(a, b Note) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	text := fmt.Sprintf("## Made by `cistern import-mosquitto %s`.\n", printable(path)) + notesAsComments(c.notes)
	if !c.hasOutbound {
		text += "##\n" + comment("##", noUpstream)
	}
	if o.Data != "" {
		text += fmt.Sprintf("\n[gateway]\ndata = %s\n", quote(o.Data))
	}
	tables := c.listenerTables(listeners) + c.tables.String()
	text += "\n[mqtt]\n" + c.mqtt.String() + tables + statusTable(listeners) + log
	return &Result{Text: text, Tables: tables, Notes: c.notes, Certificates: c.certificates}, nil
}

// converter builds a gateway's configuration. Its convert methods classify the directives they know by
// calling [converter.use], [converter.ignore], [converter.differ] or [converter.reject], and write TOML with
// setMQTT and printf. classifyRest handles the remaining directives according to their spec.
type converter struct {
	*conf
	Options
	mqtt         strings.Builder // the options of [mqtt]
	tables       strings.Builder // Result.Tables, without the listeners
	notes        []Note
	certificates map[string]string // see Result.Certificates
	users, acl   sharedFile
	hasOutbound  bool // a bridge sends messages

	bridgeSessions [][2]string // URL and client ID of each converted bridge
}

// setMQTT writes an option of [mqtt]. value is TOML.
func (c *converter) setMQTT(option string, value any) {
	fmt.Fprintf(&c.mqtt, "%s = %v\n", option, value)
}

// printf writes part of a table, such as [[bridge]].
func (c *converter) printf(format string, args ...any) { fmt.Fprintf(&c.tables, format, args...) }

// use marks all directives with the given name as converted. It returns the last one, which takes precedence,
// or nil.
func (c *converter) use(s section, name string) *directive {
	for _, d := range s.all(name) {
		d.handled = true
	}
	return s.find(name)
}

// ignore records that a directive is irrelevant, and why.
func (c *converter) ignore(d *directive, reason string, args ...any) {
	c.addNote(Irrelevant, d, fmt.Sprintf(reason, args...))
}

// addDifference records a difference. The reason says how the gateway differs, and then what the user can do.
func (c *converter) addDifference(d *directive, reason string, args ...any) {
	c.addNote(Difference, d, fmt.Sprintf(reason, args...))
}

// reject records that Mosquitto itself would fail to start with a directive, and why.
func (c *converter) reject(d *directive, reason string, args ...any) {
	c.addNote(Invalid, d, fmt.Sprintf(reason, args...))
}

// addNote adds a note once, even if its directive applies to several listeners.
func (c *converter) addNote(kind Kind, d *directive, reason string) {
	d.handled = true
	n := Note{Kind: kind, File: d.file, Line: d.line, Directive: d.String(), Reason: printable(reason)}
	if !slices.Contains(c.notes, n) {
		c.notes = append(c.notes, n)
	}
}

// String formats the directive for a note, omitting values that may be secret.
func (d *directive) String() string {
	shown := d.written
	if i := strings.IndexByte(strings.TrimLeft(shown, "\t"), '\t'); i >= 0 { // an invalid line with a tab before its value
		shown = strings.TrimLeft(shown, "\t")[:i]
	}
	isSecret := slices.Contains([]string{"remote_password", "local_password", "bridge_psk", "plugin_opt_*", "tls_engine_kpass_sha1"}, d.name)
	if d.value != "" && !isSecret {
		shown += " " + d.value
	}
	return fmt.Sprintf("%.200s", printable(shown))
}

// unclassified is the reason for a directive that neither a converter nor its spec has classified.
const unclassified = "the gateway has no such setting: check that your clients work without it"

// classifyRest classifies the directives that no convert method has handled.
func (c *converter) classifyRest() {
	for _, s := range c.sections() {
		for _, d := range s {
			switch spec, last := specs[d.name], s.find(d.name); {
			case d.handled:
			case spec.repeat == lastWins && d != last:
				c.ignore(d, "%s overrides it", last.position())
			case slices.Contains(spec.same, d.value):
				c.ignore(d, "the gateway does this anyway")
			case spec.irrelevant != "":
				c.ignore(d, "%s", spec.irrelevant)
			default:
				c.addDifference(d, "%s", cmp.Or(spec.difference, unclassified))
			}
		}
	}
}

// maxFileSize is the maximum size of a password, ACL or certificate file, in bytes.
const maxFileSize = 16 << 20

// namedFile is a file referenced by a directive.
type namedFile struct {
	path    string // absolute
	content []byte
}

// readFile reads the file that a directive names. See conf.locate for where it looks.
func (c *converter) readFile(d *directive) (namedFile, error) {
	path, err := c.locate(d.value)
	if err != nil {
		return namedFile{}, err
	}
	return readNamedFile(path)
}

func readNamedFile(path string) (namedFile, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return namedFile{}, fmt.Errorf("%s is not a file", path)
	}
	content, err := textfile.Read(path, maxFileSize)
	return namedFile{path, content}, err
}

// refer returns the TOML string that refers to f: its path, or the name of a copy. name suggests a name for
// the copy. Pass "" for a certificate, key or CRL, which keeps its own name.
func (c *converter) refer(f namedFile, name string) string {
	if c.Copy == nil {
		return quote(f.path)
	}
	if name != "" {
		return quote(c.Copy(name, f.content))
	}
	name = c.Copy(filepath.Base(f.path), f.content)
	c.certificates[name] = f.path
	return quote(name)
}

// save stores a new file and returns the name that refers to it; see Options.Save.
func (c *converter) save(name string, content []byte) (string, error) {
	switch {
	case c.Copy != nil:
		return c.Copy(name, content), nil
	case c.Save == nil:
		return "", errors.New("this import writes no files")
	}
	return c.Save(name, content)
}

// SaveIn returns an Options.Save that writes to dir. It never overwrites a file, and reuses an existing one
// if it is private and has the same content. saved is called with the absolute path of each file written.
func SaveIn(dir string, saved func(path string)) func(name string, content []byte) (string, error) {
	return func(name string, content []byte) (string, error) {
		base, err := filepath.Abs(filepath.Join(dir, name))
		if err != nil {
			return "", err
		}
		for n, path := 2, base; ; n, path = n+1, fmt.Sprint(base, ".", n) {
			f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
			if err == nil {
				_, err = f.Write(content)
				saved(path)
				return path, errors.Join(err, f.Close())
			}
			if !errors.Is(err, fs.ErrExist) {
				return "", err
			}
			info, err := os.Lstat(path)
			if has, _ := readNamedFile(path); err == nil && !sys.IsExposed(info) && bytes.Equal(has.content, content) {
				return path, nil
			}
		}
	}
}

// printable replaces control characters and invalid UTF-8 with question marks.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
}

// quote returns a TOML string in which the gateway expands no environment variables.
func quote(s string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "${", "$${").Replace(printable(s)) + `"`
}

// quoteAll returns a TOML array of strings.
func quoteAll(all []string) string {
	quoted := make([]string, len(all))
	for i, s := range all {
		quoted[i] = quote(s)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
