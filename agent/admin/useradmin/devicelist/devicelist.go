// Package devicelist reads a list of devices, as a person writes it or a spreadsheet saves it.
//
// The list has either one name per line, or is CSV with a header. The column "name" has the names, and each column whose
// title starts with "topic" has one of the device's own topics, or is empty. Other columns are ignored.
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
	HasTopics bool // there is a column for topics, so an empty one means that a device has none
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

func (p *parser) add(cells []string, line int) (err error) {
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
		return errors.New("the columns are separated by semicolons or tabs: use commas")
	case p.columns != nil:
		return p.addDevice(cells, line)
	}
	if p.columns, err = parseHeader(cells); err != nil || p.columns != nil {
		p.HasTopics = err == nil && len(p.columns.topics) > 0
		return err
	}
	p.columns = &columns{count: 1}
	return p.addDevice(cells, line)
}

// parseHeader returns nil if cells is no header.
func parseHeader(cells []string) (*columns, error) {
	titles := make([]string, len(cells))
	for i, cell := range cells {
		titles[i] = strings.ToLower(cell)
	}
	c := &columns{name: slices.Index(titles, "name"), count: len(cells)}
	if c.name < 0 {
		return nil, nil
	}
	if slices.Contains(titles, "password") {
		return nil, errors.New("each new device gets a random password, so delete the column \"password\"; `cistern user import` adds users with their own")
	}
	for i, title := range titles {
		if strings.HasPrefix(title, "topic") {
			c.topics = append(c.topics, i)
		}
	}
	return c, nil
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
	if strings.ContainsAny(d.Name[:1], "=+-@") { // the list of passwords is opened in one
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
