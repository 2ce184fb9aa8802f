package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/metadata"
)

const (
	maxText    = 4096 // bytes per string
	maxEntries = 1024 // entries per array
)

// readTable copies the values of a table into a struct. Its fields are matched by their toml tags.
func (d *document) readTable(path string, values map[string]any, into reflect.Value) {
	known := optionsIn(path)
	for key, v := range values {
		i := slices.IndexFunc(known, func(k declaration) bool { return k.key == key })
		switch {
		case i < 0 && d.stored && d.positionOf(join(path, key)).file == d.siteFile:
			d.ignored = append(d.ignored, join(path, key))
		case i < 0:
			d.failUnknownOption(path, key, known)
		default:
			d.readOption(join(path, key), v, fieldOf(into, key), known[i])
		}
	}
}

// fieldOf returns the field whose toml tag is key, searching embedded structs too.
func fieldOf(table reflect.Value, key string) (field reflect.Value) {
	for i := range table.NumField() {
		f := table.Type().Field(i)
		if f.Tag.Get("toml") == key {
			return table.Field(i)
		}
		if f.Anonymous && !field.IsValid() {
			field = fieldOf(table.Field(i), key)
		}
	}
	return field
}

// keywords maps config keywords to their values in Config, for fields that are not strings.
var keywords = map[string]any{
	"auto": metadata.WindowAuto, "all": metadata.AcksAll, "reject": metadata.Reject, "drop_oldest": metadata.DropOldest,
	"none": metadata.CodecNone, "gzip": metadata.CodecGzip, "snappy": metadata.CodecSnappy, "lz4": metadata.CodecLZ4, "zstd": metadata.CodecZstd,
	"low": true, "high": false, // board.Line.ActiveLow
}

// readOption is like readValue for an option in a table. It also expands environment variables and records
// the value for [Layers.Options].
func (d *document) readOption(path string, v any, into reflect.Value, k declaration) {
	isTable := into.Kind() == reflect.Struct || isList(into)
	if isTable || d.inValue { // a rule in topics is a table, but it is part of one value
		d.readValue(path, v, into, k)
		return
	}
	expanded, ok := d.expand(path, v)
	if !ok {
		d.written[path] = value{v, v}
		return
	}
	if text, isText := expanded.(string); isText && expanded != v {
		expanded = convert(text, into)
	}
	d.written[path] = value{v, expanded}
	d.inValue = true
	d.readValue(path, expanded, into, k)
	d.inValue = false
}

// readValue stores v, the value of the option at path, in into, or reports an error.
func (d *document) readValue(path string, v any, into reflect.Value, k declaration) {
	got, want := reflect.ValueOf(v).Kind(), into.Kind()
	text, _ := v.(string)
	isWord := got == reflect.String && slices.Contains(k.choices(), strconv.Quote(text))
	switch {
	case want == reflect.Interface:
		into.Set(reflect.ValueOf(v))
	case into.Type() == reflect.TypeFor[metadata.Inverted]() && got == reflect.Bool:
		into.SetBool(!v.(bool))
	case isWord && want != reflect.String && want != reflect.Slice:
		into.Set(reflect.ValueOf(keywords[text]).Convert(into.Type()))
	case into.CanInt() || into.CanUint():
		d.readNumber(path, v, into, k)
	case isList(into) && d.isInOverlay(path):
		d.fail(path, fmt.Sprintf("keep all of [[%s]] in %s", path, d.file), "an overlay can't change a list of tables")
	case got == reflect.Slice && want == reflect.Slice:
		d.readList(path, v.([]any), into, k)
	case got == reflect.String && want == reflect.Slice && !isList(into):
		d.fail(path, fmt.Sprintf("write [%q]", text), "is a string; must be an array of strings")
	case got == reflect.Map && want == reflect.Struct:
		d.readTable(path, v.(map[string]any), into)
	case got != want || want == reflect.Struct: // wrong type
		d.failValue(path, v, k)
	case k.allowed != "" && !isWord: // not one of the allowed values
		d.failValue(path, v, k)
	case len(text) > maxText:
		d.fail(path, "", "is %d bytes long; at most %d are allowed", len(text), maxText)
	default:
		into.Set(reflect.ValueOf(v).Convert(into.Type()))
	}
}

// readNumber sets into to an integer, a size or a duration.
func (d *document) readNumber(path string, v any, into reflect.Value, k declaration) {
	isDuration := into.Type() == reflect.TypeFor[time.Duration]()
	n, fits := v.(int64)
	fits = fits && !isDuration
	if text, isText := v.(string); isText && (isDuration || strings.HasSuffix(k.allowed, "B")) {
		var err error
		if n, err = parseQuantity(text, isDuration); err != nil {
			d.fail(path, "", "%s", err)
			return
		}
		fits = true
	}
	if !fits || !k.allows(n, isDuration) {
		d.failValue(path, v, k)
		return
	}
	into.Set(reflect.ValueOf(n).Convert(into.Type()))
}

// isList reports whether v is a list of tables. The rules in topics count as an array, since each may be just a string.
func isList(v reflect.Value) bool {
	return v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct && v.Type() != reflect.TypeFor[topicmap.Rules]()
}

// readList sets into to the values of an array. Entries that are tables start out with their defaults.
func (d *document) readList(path string, values []any, into reflect.Value, k declaration) {
	if len(values) > maxEntries {
		d.fail(path, "", "has %d entries; at most %d are allowed", len(values), maxEntries)
		return
	}
	into.SetZero()
	maps.DeleteFunc(d.written, func(p string, _ value) bool { return strings.HasPrefix(p, path+"[") })
	before := len(d.errors)
	for i, v := range values {
		p := fmt.Sprintf("%s[%d]", path, i)
		entry := reflect.New(into.Type().Elem()).Elem()
		if rule, isRule := entry.Addr().Interface().(*topicmap.Rule); isRule {
			rule.Direction = topicmap.Out
			rule.QoS = 1
			if filter, short := v.(string); short {
				v = map[string]any{"filter": filter}
			}
		} else if isList(into) {
			newDocument().readTable(p, entryDefaults(p), entry)
			d.written[p] = value{}
		}
		if s, isStream := entry.Addr().Interface().(*metadata.StreamConfig); isStream && nameOf(v) == metadata.AuditStream {
			*s = metadata.AuditStreamConfig()
		}
		d.readValue(p, v, entry, k)
		into.Set(reflect.Append(into, entry))
	}
	if into.Type().Elem().Kind() == reflect.String && len(d.errors) > before {
		d.badArrays = append(d.badArrays, path)
	}
}

// parseQuantity parses a duration, a size or a number.
func parseQuantity(text string, isDuration bool) (int64, error) {
	if isDuration {
		d, err := ParseDuration(text)
		return int64(d), err
	}
	return parseSize(text)
}

// choices returns the allowed values: words in quotes, numbers, and ranges such as 1 to 5.
func (d declaration) choices() []string { return strings.Split(d.allowed, ", ") }

// allows reports whether a number, or a duration in nanoseconds, is allowed.
func (d declaration) allows(n int64, isDuration bool) bool {
	return slices.ContainsFunc(d.choices(), func(choice string) bool {
		low, high, isRange := strings.Cut(choice, " to ")
		if !isRange {
			high = low
		}
		from, err := parseQuantity(low, isDuration)
		to, _ := parseQuantity(high, isDuration)
		return err == nil && from <= n && n <= to
	})
}
