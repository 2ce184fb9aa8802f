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

// maxFileBytes is the largest size of a configuration file. The sample has 20 KiB.
const maxFileBytes = 1 << 20

// input is a configuration file or an overlay.
type input struct {
	file string
	text []byte
}

// document has the state while a configuration is read.
type document struct {
	file     string // the first file; errors about missing keys name it
	settings string // the file with the site config; "" for none
	stored   bool   // the site config is in use already, so its unknown options are ignored
	getenv   func(string) string
	defaults Config

	at        map[string]position // by the path of the key; that of the last layer with the key
	written   map[string]value    // the options and list entries that the layers set, by their paths
	env       map[string]string   // the environment variables that they use
	isInValue bool                // see readOption
	ignored   []string            // see Config.Ignored
	errors    configdata.Errors
}

// value is the value of an option as it is written, and with its environment variables replaced.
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

// Effective returns the configuration with which a gateway starts: its local config, overridden by the committed site config in its
// data directory. It changes nothing, and the gateway may be running. Its errors are those of Load.
func (s Sources) Effective() (Config, error) { return WithCommitted(s.Local()) }

// WithCommitted turns the results of Sources.Local into those of Sources.Effective. Root has to give up its permissions between the
// two, since the gateway can write its site config: see package owner. If the site config can't be parsed, the result is local.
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

// Local is Effective without the site config. That is enough for options that the site config can't have, such as the data
// directory and the socket. After most errors the result still has them.
func (s Sources) Local() (Config, error) { return s.WithSiteConfig("", false) }

// Load reads and checks a local config: a file, and an overlay whose keys override those of the file. Either may be "".
// Relative paths start at the directory of the file that has the key. The named files must exist, and other users must not be able
// to read those with secrets. The error is ErrNoFile, Errors, or that of reading a file.
func Load(file, overlay string) (Config, error) { return Sources{File: file, Overlay: overlay}.Local() }

// WithSiteConfig is Effective with the site config in a given file, or with none for "". stored says that the gateway has used
// that file before: see Config.Ignored.
func (s Sources) WithSiteConfig(site string, stored bool) (Config, error) {
	inputs, err := readInputs(s.File, s.Overlay, site)
	if err != nil {
		return Config{}, err
	}
	d := newDocument()
	d.settings, d.stored = site, stored
	c := d.read(inputs)
	c.from = s
	c.layers = d.layers(inputs, s)
	if c.Gateway.Data != "" { // also with errors: `cistern bundle` then needs the data folder
		c.resolve(d)
		c.Gateway.Data = cmp.Or(s.Data, c.Gateway.Data)
	}
	if len(d.errors) == 0 {
		c.validateFiles(d)
	}
	return c, d.err()
}

// readInputs reads files. It skips names that are "".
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

// ErrNoFile is the error if the configuration file does not exist.
var ErrNoFile = errors.New("can't read the configuration: no such file")

// Parse reads a configuration from memory. It neither changes paths nor checks the files that they
// name. Errors have the name in file.
func Parse(file string, text []byte) (Config, error) {
	c, d := read(input{file, text})
	return c, d.err()
}

// Default returns the configuration with all keys at their defaults.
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

// readWithStored is read with the stored site config in a file, unless that is "".
func readWithStored(local []input, site string) (Config, *document, error) {
	d := newDocument()
	d.settings, d.stored = site, true
	inputs, err := readInputs(site)
	if err != nil {
		return Config{}, d, err
	}
	return d.read(append(local, inputs...)), d, nil
}

// read computes a configuration from its layers: each input overrides the inputs before it, and the defaults. The last input may
// be the site config.
func (d *document) read(inputs []input) Config {
	d.defaults = Default()
	if d.settings != "" {
		site := &inputs[len(inputs)-1]
		site.text = []byte(MigrateSiteConfig(string(site.text)))
	}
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
	if last := len(inputs) - 1; d.settings != "" {
		site, layers = &layers[last], layers[:last]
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

// isInOverlay reports whether the overlay has set a key.
func (d *document) isInOverlay(path string) bool {
	file := d.at[path].file
	return file != d.file && file != d.settings
}

// ParseValues returns the values of a TOML text without checking them. The error is Errors, with the name in file.
func ParseValues(file string, text []byte) (map[string]any, error) {
	d := newDocument()
	values := d.parse(&input{file, text})
	if len(d.errors) > 0 {
		return nil, d.errors
	}
	return values, nil
}

// parse returns the values of a TOML text. It reports a syntax error, and then returns nil.
func (d *document) parse(in *input) (values map[string]any) {
	in.text = textfile.Plain(in.text)
	values = map[string]any{}
	err := toml.Unmarshal(in.text, &values)
	if err == nil {
		return values
	}
	e := &configdata.Error{File: in.file, Problem: strings.TrimPrefix(err.Error(), "toml: "), Hint: "a line looks like name = \"value\"; `cistern config` prints a sample"}
	if strings.Contains(e.Problem, "already") {
		e.Hint = "write all keys of a table in one place, each once"
	}
	if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
		e.Line, e.Column = syntax.Position()
		line := strings.Split(string(in.text), "\n")[e.Line-1]
		if strings.Contains(line, "${") {
			e.Hint = `a value with an environment variable needs quotes, as in "${NAME}", also for a number`
		}
		explainCharacter(e, line)
	}
	d.errors = append(d.errors, e)
	return nil
}
