package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/textfile"
)

// maxFileBytes is the maximum size of a config file. For comparison, sample.toml is 20 KiB.
const maxFileBytes = 1 << 20

// input is a configuration file or an overlay.
type input struct {
	file string
	text []byte
}

// document holds the state needed while reading a configuration.
type document struct {
	file     string // the first file; named in errors about missing options
	siteFile string // path of the site config; "" for none
	stored   bool   // the site config is already in use, so unknown options in it are ignored
	getenv   func(string) string
	defaults Config

	at      map[string]position // by option path; the last layer that sets the option wins
	written map[string]value    // the options and list entries that the layers set, by path
	env     map[string]string   // the environment variables that the layers reference
	inValue bool                // see readOption
	ignored []string            // see Config.Ignored
	errors  configdata.Errors

	badArrays []string // the paths of string arrays with an entry that could not be read
}

// value is an option's value before and after expanding environment variables.
type value struct{ written, expanded any }

func newDocument() *document {
	return &document{getenv: os.Getenv, at: map[string]position{}, written: map[string]value{}, env: map[string]string{}}
}

// Sources names the local config of a gateway. Each field may be "".
type Sources struct {
	File    string
	Overlay string // its options override those of File
	Data    string // overrides gateway.data, as the flag --data does
}

// Effective returns the configuration that a gateway starts with: its local config, overridden by the
// committed site config in its data directory. It only reads, so it is safe to call while the gateway is
// running. It returns the same errors as Load.
func (s Sources) Effective() (Config, error) { return WithCommitted(s.Local()) }

// WithCommitted turns the results of Sources.Local into those of Sources.Effective. Root must drop its
// privileges between the two steps, because the gateway can write to its site config. If the site config
// cannot be parsed, the returned Config is local.
func WithCommitted(local Config, localErr error) (Config, error) {
	if local.Gateway.Data == "" {
		return local, localErr
	}
	site, err := CommittedSiteConfig(local.Gateway.Data)
	if site == "" {
		return local, cmp.Or(localErr, err)
	}
	c, err := local.from.WithSiteConfig(site, true)
	if c.Gateway.Data == "" {
		return local, err
	}
	return c, err
}

// Local is like Effective but ignores the site config. That is enough for options that the site config cannot
// set, such as the data directory and the socket. These are filled in even after most errors.
func (s Sources) Local() (Config, error) { return s.WithSiteConfig("", false) }

// Load reads and validates a local config, which consists of a file and an overlay that overrides it. Either
// may be "". Relative paths are resolved against the directory of the file that sets them. Referenced files
// must exist, and those holding secrets must not be readable by other users.
//
// It returns [ErrNoFile], [configdata.Errors] or an error from reading a file.
func Load(file, overlay string) (Config, error) { return Sources{File: file, Overlay: overlay}.Local() }

// WithSiteConfig is like Effective but reads the site config from the file site, or uses none if site is "".
// stored indicates that the gateway has already used that file; see Config.Ignored.
func (s Sources) WithSiteConfig(site string, stored bool) (Config, error) {
	inputs, err := readInputs(s.File, s.Overlay, site)
	if err != nil {
		return Config{}, err
	}
	d := newDocument()
	d.siteFile = site
	d.stored = stored
	c := d.read(inputs)
	c.from = s
	c.layers = d.layers(inputs, s)
	if c.Gateway.Data != "" { // even after errors, since `cistern bundle` needs the data directory
		c.resolve(d)
		c.Gateway.Data = cmp.Or(s.Data, c.Gateway.Data)
	}
	if len(d.errors) == 0 {
		c.validateFiles(d)
	}
	return c, d.err()
}

// readInputs reads the named files, skipping empty names.
func readInputs(names ...string) (inputs []input, err error) {
	for _, name := range names {
		if name == "" {
			continue
		}
		text, err := textfile.Read(name, maxFileBytes)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%w: %s", ErrNoFile, name)
		}
		if err != nil {
			return nil, fmt.Errorf("can't read the configuration: %w", err)
		}
		inputs = append(inputs, input{name, text})
	}
	return inputs, nil
}

// ErrNoFile is returned if the config file does not exist.
var ErrNoFile = errors.New("can't read the configuration: no such file")

// Parse reads a configuration from memory. It does not resolve paths or check the files they refer to. file
// is only used in errors.
func Parse(file string, text []byte) (Config, error) {
	c, d := read(input{file, text})
	return c, d.err()
}

// Default returns the configuration with every option at its default.
func Default() (c Config) {
	_, defaults := readSample()
	newDocument().readTable("", defaults, reflect.ValueOf(&c).Elem())
	return c
}

// read reads a local config.
func read(inputs ...input) (Config, *document) {
	d := newDocument()
	return d.read(inputs), d
}

// readWithStored is like read but also applies the stored site config in the file site, unless site is "".
func readWithStored(local []input, site string) (Config, *document, error) {
	d := newDocument()
	d.siteFile = site
	d.stored = true
	inputs, err := readInputs(site)
	if err != nil {
		return Config{}, d, err
	}
	return d.read(append(local, inputs...)), d, nil
}

// read computes a configuration from its layers. Each input overrides the defaults and the inputs before it.
// The last input may be the site config.
func (d *document) read(inputs []input) Config {
	d.defaults = Default()
	layers := make([]layer, len(inputs))
	for i := range inputs {
		layers[i].values = d.parse(&inputs[i])
	}
	if len(d.errors) > 0 {
		return Config{}
	}
	for i, in := range inputs {
		layers[i].at = positions(in)
	}
	var site *layer
	if d.siteFile != "" {
		last := len(inputs) - 1
		site = &layers[last]
		layers = layers[:last]
	}
	if len(layers) > 0 {
		d.file = inputs[0].file
	}
	if site != nil {
		d.ignoreLocal(site, layers)
	}

	c := d.defaults
	for _, l := range layers {
		maps.Copy(d.at, l.at)
		d.readTable("", l.values, reflect.ValueOf(&c).Elem())
	}
	if site != nil && len(d.errors) == 0 {
		d.readSiteConfig(site, layers, &c)
	}
	d.validate(&c)
	slices.Sort(d.ignored)
	c.ignored = d.ignored
	return c
}

// layer is a parsed input.
type layer struct {
	values map[string]any
	at     map[string]position
}

// isInOverlay reports whether the overlay sets the option at path.
func (d *document) isInOverlay(path string) bool {
	file := d.at[path].file
	return file != d.file && file != d.siteFile
}

// ParseValues parses a TOML text without validating its values. It returns [configdata.Errors], which refer
// to the text as file.
func ParseValues(file string, text []byte) (map[string]any, error) {
	d := newDocument()
	values := d.parse(&input{file, text})
	if len(d.errors) > 0 {
		return nil, d.errors
	}
	return values, nil
}

// parse returns the values of a TOML text. On a syntax error it records the error and returns nil.
func (d *document) parse(in *input) (values map[string]any) {
	in.text = textfile.Plain(in.text)
	values = map[string]any{}
	err := toml.Unmarshal(in.text, &values)
	if err == nil {
		return values
	}
	e := &configdata.Error{File: in.file, Problem: strings.TrimPrefix(err.Error(), "toml: "), Hint: "a line looks like name = \"value\"; `cistern config` prints a sample"}
	if strings.Contains(e.Problem, "already") {
		e.Hint = "keep a table's options together, and set each only once"
	}
	if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
		e.Line, e.Column = syntax.Position()
		line := strings.Split(string(in.text), "\n")[e.Line-1]
		if strings.Contains(line, "${") {
			e.Hint = `a value with an environment variable needs quotes, as in "${NAME}", even for a number`
		}
		explainCharacter(e, line)
	}
	d.errors = append(d.errors, e)
	return nil
}
