package config

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"reflect"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"cistern/gossip/textfile"
)

// fileBytesMax is the largest size of a configuration file. The sample has 20 KiB.
const fileBytesMax = 1 << 20

// input is a configuration file or an overlay.
type input struct {
	file string
	text []byte
}

// document has the state while a configuration is read.
type document struct {
	file     string              // the first file; errors about missing keys name it
	settings string              // the file with the site's settings; "" for none
	at       map[string]position // by the path of the key; an overlay's if both files have it
	defaults Config
	errors   Errors
}

// Load reads and checks a configuration file and an overlay, whose keys override those of the file.
// Either may be "". Relative paths start at the folder of the file that has the key. The named files
// must exist, and other users must not be able to read those with secrets.
func Load(file, overlay string) (Config, error) { return load(file, overlay, "") }

// load is Load with the site's settings, whose keys override those of both files; see Config.WithSettings.
func load(file, overlay, settings string) (Config, error) {
	inputs, err := readInputs(file, overlay, settings)
	if err != nil {
		return Config{}, err
	}
	if len(inputs) == 0 {
		return Default(), nil
	}
	var c Config
	var d *document
	if settings == "" {
		c, d = read(inputs...)
	} else {
		last := len(inputs) - 1
		c, d = readWith(&inputs[last], inputs[:last]...)
	}
	c.from = origin{file, overlay}
	if c.Gateway.Data != "" { // also with errors: `cistern bundle` then needs the data folder
		c.resolve(d)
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
		text, err := textfile.Read(name, fileBytesMax)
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
	new(document).readTable("", defaults, reflect.ValueOf(&c).Elem())
	return c
}

// read reads the inputs. Each overrides the keys of the inputs before it, and the defaults.
func read(inputs ...input) (Config, *document) { return readWith(nil, inputs...) }

// readWith is read with the site's settings, unless these are nil.
func readWith(settings *input, inputs ...input) (Config, *document) {
	d := &document{at: map[string]position{}, defaults: Default()}
	if len(inputs) > 0 {
		d.file = inputs[0].file
	}
	tables := make([]map[string]any, len(inputs))
	for i := range inputs {
		tables[i] = d.parse(&inputs[i])
	}
	var own map[string]any
	if settings != nil {
		d.settings, own = settings.file, d.parse(settings)
	}
	if len(d.errors) > 0 {
		return Config{}, d
	}
	c := d.defaults
	for i, in := range inputs {
		at := positions(in)
		maps.Copy(d.at, at)
		c.ignored = append(c.ignored, d.findRetired(at)...)
		d.readTable("", tables[i], reflect.ValueOf(&c).Elem())
	}
	if settings != nil && len(d.errors) == 0 {
		c.ignored = append(c.ignored, d.findRetired(positions(*settings))...)
		d.addSettings(*settings, own, tables)
		d.readTable("", own, reflect.ValueOf(&c).Elem())
	}
	d.validate(&c)
	return c, d
}

// parse returns the values of a TOML text. It reports a syntax error, and then returns nil.
func (d *document) parse(in *input) (values map[string]any) {
	in.text = textfile.Plain(in.text)
	err := toml.Unmarshal(in.text, &values)
	if err == nil {
		return values
	}
	e := &Error{File: in.file, Problem: strings.TrimPrefix(err.Error(), "toml: "), Hint: "a line looks like name = \"value\"; `cistern config` prints a sample"}
	if strings.Contains(e.Problem, "already") {
		e.Hint = "write all keys of a table in one place, each once"
	}
	if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
		e.Line, e.Column = syntax.Position()
		e.explainCharacter(strings.Split(string(in.text), "\n")[e.Line-1])
	}
	d.errors = append(d.errors, e)
	return nil
}
