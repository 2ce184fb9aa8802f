// Package devicelist reads a list of devices, as a person writes it or a spreadsheet saves it.
//
// The list has either one name per line, or is CSV with a header. The column "name" has the names (see nameTitles), and each column whose
// title has the word "topic" has one of the device's own topics, or is empty. Other columns are ignored.
package devicelist

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/users"
)

// List is the contents of a list.
type List struct {
	Devices   []Device
	HasTopics bool     // there is a column for topics, so an empty one means that a device has none
	Ignored   []string // the titles of the other columns
}

// Device is one line of a List.
type Device struct {
	Name   string
	Topics []string
}

// columns has the indexes of the columns that count.
type columns struct {
	name   int
	topics []int
	count  int
}

// Parse parses a list in UTF-8. Its error names path, and the first line that is invalid.
func Parse(path string, text []byte) (*List, error) {
	r := csv.NewReader(bytes.NewReader(text))
	if header, _, _ := bytes.Cut(text, []byte("\n")); bytes.ContainsRune(header, ';') && !bytes.ContainsRune(header, ',') {
		r.Comma = ';' // where the comma is the decimal separator, Excel saves only this
	}
	r.FieldsPerRecord = -1
	r.Comment = '#'
	r.TrimLeadingSpace = true
	p := parser{lines: map[string]int{}}
	for {
		cells, err := r.Read()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		line, _ := r.FieldPos(0)
		if err := p.add(cells, line); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, line, err)
		}
	}
	if len(p.Devices) == 0 {
		return nil, fmt.Errorf("%s has no devices", path)
	}
	return &p.List, nil
}

type parser struct {
	List
	columns *columns       // nil before the first line
	lines   map[string]int // by name
}

func (p *parser) add(cells []string, line int) error {
	for i := range cells {
		cells[i] = strings.TrimSpace(cells[i])
	}
	all := strings.Join(cells, "")
	switch {
	case all == "": // a spreadsheet saves empty rows as commas
		return nil
	case !utf8.ValidString(all) || strings.ContainsRune(all, 0):
		return errors.New(`this is not text in UTF-8: save the file as "CSV UTF-8"`)
	case len(cells) == 1 && strings.ContainsAny(all, ";\t"):
		return errors.New("the columns are separated by tabs, or not as in the first line: save the file as \"CSV UTF-8\"")
	case p.columns != nil:
		return p.addDevice(cells, line)
	}
	if nameColumn := slices.IndexFunc(cells, isNameTitle); nameColumn >= 0 {
		return p.addHeader(cells, nameColumn)
	}
	p.columns = &columns{count: 1}
	return p.addDevice(cells, line)
}

var nameTitles = []string{"name", "device", "device name", "user"}

func isNameTitle(cell string) bool { return slices.Contains(nameTitles, strings.ToLower(cell)) }

func (p *parser) addHeader(titles []string, nameColumn int) error {
	p.columns = &columns{name: nameColumn, count: len(titles)}
	for i, title := range titles {
		switch lower := strings.ToLower(title); {
		case i == nameColumn || title == "":
		case isNameTitle(title):
			return fmt.Errorf("both %q and %q could have the names: give one of these columns another title", titles[nameColumn], title)
		case lower == "password":
			return errors.New("each new device gets a random password, so delete the column \"password\"; `cistern user import` adds users with their own")
		case strings.Contains(lower, "topic"):
			p.columns.topics = append(p.columns.topics, i)
			p.HasTopics = true
		default:
			p.Ignored = append(p.Ignored, title)
		}
	}
	return nil
}

func (p *parser) addDevice(cells []string, line int) error {
	if len(cells) > p.columns.count && strings.Join(cells[p.columns.count:], "") != "" {
		return errors.New("a column has no title: start the file with a line such as name,topic,topic")
	}
	cells = append(cells, make([]string, p.columns.count)...) // the last ones may be omitted
	d := Device{Name: cells[p.columns.name]}
	if err := users.ValidateName(d.Name); err != nil {
		return err
	}
	if strings.ContainsAny(d.Name[:1], "=+-@") { // the name is in the CSV output
		return fmt.Errorf("a spreadsheet would take the name %q for a formula: start it with a letter or a digit", d.Name)
	}
	if earlier, isRepeated := p.lines[d.Name]; isRepeated {
		return fmt.Errorf("%q is on line %d too: give each device its own name", d.Name, earlier)
	}
	for _, i := range p.columns.topics {
		if cells[i] == "" {
			continue
		}
		if err := acl.CheckTopic(cells[i]); err != nil {
			return err
		}
		d.Topics = append(d.Topics, cells[i])
	}
	p.lines[d.Name] = line
	p.Devices = append(p.Devices, d)
	return nil
}
