package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/docgen"
)

// docSection is a table of sample.toml.
type docSection struct {
	header string   // such as [[mqtt.route]]
	intro  []string // paragraphs before the header
	groups []*docGroup
	notes  []string // paragraphs that no option follows
}

// docGroup is a run of options, with the comment above it.
type docGroup struct {
	text    []string // paragraphs
	options []docOption
}

type docOption struct {
	declaration
	inExample bool // declared by an indented line of a comment
}

// syntaxStart starts the paragraphs of sample.toml that are about all options, not about their section.
const syntaxStart = "The allowed values of an option are at the end of its line. "

// TestOptionsDoc compares docs/reference/options.md with sample.toml.
func TestOptionsDoc(t *testing.T) {
	sections := parseSample()
	var page strings.Builder
	page.WriteString("\n## Sections\n\n")
	for _, s := range sections {
		indent := ""
		if strings.Contains(s.header, ".") && !strings.HasPrefix(s.header, "[[mqtt.listener") { // that one precedes its parent
			indent = "  "
		}
		fmt.Fprintf(&page, "%s- %s\n", indent, docgen.Link("`"+s.header+"`", s.header))
	}

	first := sections[0]
	i := slices.IndexFunc(first.notes, func(text string) bool { return strings.HasPrefix(text, syntaxStart) })
	if i < 0 {
		t.Fatalf("%s in sample.toml lacks the paragraph %q", first.header, syntaxStart)
	}
	first.notes[i] = strings.TrimPrefix(first.notes[i], syntaxStart)
	page.WriteString("\n## Values\n" + paragraphs(first.notes[i:]))
	first.notes = first.notes[:i]

	for _, s := range sections {
		s.write(&page)
	}
	docgen.Compare(t, "../../docs/reference/options.md", docgen.Marker, page.String())

	// The page must have every option that the gateway accepts.
	declarations, _ := readSample()
	for _, d := range declarations {
		if d.table == internalTable || strings.HasPrefix(d.example, "[") {
			continue
		}
		table := regexp.QuoteMeta(entryIndex.ReplaceAllString(d.table, ""))
		_, section, _ := strings.Cut(page.String(), regexp.MustCompile("\n## `\\[+"+table+"\\]+`\n").FindString(page.String()))
		section, _, _ = strings.Cut(section, "\n## ")
		if !regexp.MustCompile("(?m)^\\| \\[?`" + d.key + "`").MatchString(section) {
			t.Errorf("the page lacks %s in %s", d.key, d.table)
		}
	}
}

// headerLine matches the header of a section: an active one, a commented one, or one in an example.
var headerLine = regexp.MustCompile(`^(?:# |##   )?(\[[\[\]\w.]+)`)

// itemStart matches a line that starts an item of a list in a comment, such as `dns, ntp: default to`.
var itemStart = regexp.MustCompile(`^[a-z_", ]+: `)

// parseSample returns the sections of sample.toml. In a block of lines without a blank one, a comment belongs
// to the header or the options after it. A comment at the end of a block belongs to the first header in the
// block, or else to its options.
func parseSample() (sections []*docSection) {
	declarations, _ := readSample()
	declared := map[int]declaration{}
	for _, d := range declarations {
		declared[d.line] = d
	}
	var (
		comment []string    // paragraphs that have no owner yet
		group   *docGroup   // the latest one in the block
		owner   *docSection // the first section of the block
		last    string      // the previous line of the comment; "" at the start of a paragraph
	)
	for i, line := range strings.Split(Sample, "\n") {
		d, isDeclaration := declared[i+1]
		header, text := headerLine.FindStringSubmatch(line), strings.TrimSpace(strings.TrimPrefix(line, "##"))
		switch {
		case header != nil:
			s := &docSection{header: header[1], intro: comment}
			sections = append(sections, s)
			comment, group, owner, text = nil, nil, cmp.Or(owner, s), ""
		case isDeclaration:
			if group == nil || comment != nil {
				group = &docGroup{text: comment}
				s := sections[len(sections)-1]
				s.groups = append(s.groups, group)
			}
			group.options = append(group.options, docOption{d, strings.HasPrefix(line, "##")})
			comment, text = nil, ""
		case line == "":
			switch {
			case len(sections) == 0: // the comment at the top is about the file
			case owner == nil && group != nil && group.text == nil:
				group.text = comment
			default:
				s := cmp.Or(owner, sections[len(sections)-1])
				s.notes = append(s.notes, comment...)
			}
			comment, group, owner = nil, nil, nil
		case text == "" || text == "Rarely needed:":
		case last == "" || (strings.HasSuffix(last, ".") && itemStart.MatchString(text)):
			comment = append(comment, text)
		default:
			comment[len(comment)-1] += " " + text
		}
		last = text
	}
	return sections
}

func (s *docSection) write(page *strings.Builder) {
	fmt.Fprintf(page, "\n## `%s`\n%s", s.header, paragraphs(s.intro))
	if len(s.groups) > 0 {
		page.WriteString("\n" + docgen.Header("option", "default", "allowed values", "scope"))
	}
	var descriptions strings.Builder
	for _, g := range s.groups {
		var keys []string
		for _, o := range g.options {
			keys = append(keys, o.key)
		}
		heading := "`" + s.header + "` " + strings.Join(keys, ", ")
		if g.text != nil {
			fmt.Fprintf(&descriptions, "\n### %s\n%s", heading, paragraphs(g.text))
		}
		for _, o := range g.options {
			name := "`" + o.key + "`"
			if g.text != nil {
				name = docgen.Link(name, heading)
			}
			page.WriteString(docgen.Row(name, o.defaultText(), docgen.Prose(o.allowed), o.scopeText()))
		}
	}
	page.WriteString(paragraphs(s.notes) + descriptions.String())
}

func (o docOption) defaultText() string {
	_, value, _ := strings.Cut(o.example, " = ")
	isEmpty := value == `""` || value == "[]"
	// In a list of tables, an example's values are the defaults: see entryDefaults.
	onlyExample := o.inExample && !entryIndex.MatchString(o.table) && !isEmpty
	switch {
	case o.required:
		return "required, such as `" + value + "`"
	case onlyExample:
		return "none; such as `" + value + "`"
	}
	return "`" + value + "`"
}

func (o docOption) scopeText() string {
	return cmp.Or(o.scope, declaredScope(o.table), "site-wide")
}

func paragraphs(texts []string) (markdown string) {
	for _, text := range texts {
		markdown += "\n" + docgen.Prose(text) + "\n"
	}
	return markdown
}
