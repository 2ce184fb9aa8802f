package lint

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

var update = flag.Bool("update", false, "add new fields to "+fieldsFile)

// fieldsFile lists the fields that are stored or pass between gateways. Each line has the encoding, the struct, the
// field's encoded name and its type. In a struct that is encoded as an array, the name is the position and the Go name.
const fieldsFile = "testdata/stored-fields.txt"

// encodings are the struct tags that define a format. The site config is stored as TOML.
var encodings = []string{"json", "msgpack", "toml"}

// transientJSON has the packages whose own JSON is only output, or the response of another program. Their structs count
// only as a part of other structs.
var transientJSON = []string{
	"agent/admin", "agent/admin/dump", "agent/admin/topics", "agent/cli", "agent/fleet", "agent/verify", "bridge/kafka", "segstore",
}

const (
	goneAdvice = `Stored data, and gateways of earlier releases, have these fields. Removing, renaming, reordering or retyping one breaks them.
Restore it, or add a migration with a test: see "Files" in segstore/README.md. Edit the line in cross/lint/` + fieldsFile + `
only after that, or if no release has the field, or if its encoding stays the same, as when a Go type is renamed or moved.`
	grownAdvice = `These fields change a struct that is encoded as an array. Its length and order are part of the format, so this breaks stored
data. Put them into a struct with named fields. If no release has this struct, delete its lines in cross/lint/` + fieldsFile + `.`
	addedAdvice = `These fields are new. Make sure that data without them still works, and that an earlier release may ignore or drop them.
Then add them to cross/lint/` + fieldsFile + ` with: make docs`
)

// The fixtures of earlier releases notice a changed field only if their state depends on it. This test notices any.
func TestStoredFields(t *testing.T) {
	text, err := os.ReadFile(fieldsFile)
	await.NoError(t, err)
	listed := strings.FieldsFunc(string(text), func(c rune) bool { return c == '\n' })
	c := compareFields(listed, agentStructs(t).fields())
	if *update { // it only adds lines, so that it can't hide a break
		all := slices.Sorted(slices.Values(slices.Concat(listed, c.Added)))
		await.NoError(t, os.WriteFile(fieldsFile, []byte(strings.Join(all, "\n")+"\n"), 0o644))
		c.Added = nil
	}
	report := func(advice, sign string, lines []string) {
		if len(lines) > 0 {
			t.Errorf("%s\n%s%s", advice, sign, strings.Join(lines, "\n"+sign))
		}
	}
	report(goneAdvice, "- ", c.Gone)
	report(grownAdvice, "+ ", c.Grown)
	report(addedAdvice, "+ ", c.Added)
}

// fieldChanges has the lines in which the source differs from fieldsFile.
type fieldChanges struct {
	Gone  []string
	Grown []string // new in a listed array
	Added []string // all other new ones
}

func compareFields(listed, found []string) (c fieldChanges) {
	for _, line := range listed {
		if !slices.Contains(found, line) {
			c.Gone = append(c.Gone, line)
		}
	}
	for _, line := range found {
		if slices.Contains(listed, line) {
			continue
		}
		array, _, inArray := strings.Cut(line, " #")
		if inArray && slices.ContainsFunc(listed, func(l string) bool { return strings.HasPrefix(l, array+" #") }) {
			c.Grown = append(c.Grown, line)
		} else {
			c.Added = append(c.Added, line)
		}
	}
	return c
}

// declaration is a type in the source.
type declaration struct {
	expr    ast.Expr
	dir     string            // of its package, relative to the module
	imports map[string]string // of its file: the directory or import path by name
}

// structs finds encoded fields in source files. It needs only their syntax, so nothing has to be compiled.
type structs struct {
	types   map[string]declaration // by directory and name, as in "bridge/drain.ledger"
	lines   map[string]bool
	visited map[string]bool // by encoding and struct
}

func newStructs() *structs {
	return &structs{types: map[string]declaration{}, lines: map[string]bool{}, visited: map[string]bool{}}
}

func agentStructs(t *testing.T) *structs {
	s := newStructs()
	for _, p := range agentPackages(t) {
		if dir, ok := strings.CutPrefix(p.ImportPath, module+"/"); ok {
			for _, name := range p.GoFiles {
				text, err := os.ReadFile(filepath.Join(root, dir, name))
				await.NoError(t, err)
				await.NoError(t, s.parse(dir, name, text))
			}
		}
	}
	return s
}

// parse adds the types of a file. A struct in a function or a variable is named after that, and numbered.
func (s *structs) parse(dir, name string, text []byte) error {
	file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	imports := map[string]string{}
	for _, spec := range file.Imports {
		imported := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module+"/")
		if spec.Name != nil {
			imports[spec.Name.Name] = imported
		} else {
			imports[path.Base(imported)] = imported
		}
	}
	addNested := func(owner string, node ast.Node) {
		ast.Inspect(node, func(node ast.Node) bool {
			nested, ok := node.(*ast.StructType)
			if ok && slices.ContainsFunc(encodings, func(e string) bool { return hasTags(nested, e) }) {
				key := func(n int) string { return fmt.Sprintf("%s.%s.%d", dir, owner, n) }
				n := 1
				for s.types[key(n)].expr != nil {
					n++
				}
				s.types[key(n)] = declaration{nested, dir, imports}
			}
			return !ok
		})
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.TypeSpec:
			s.types[dir+"."+node.Name.Name] = declaration{node.Type, dir, imports}
		case *ast.FuncDecl:
			addNested(node.Name.Name, node)
		case *ast.ValueSpec:
			addNested(node.Names[0].Name, node)
		default:
			return true
		}
		return false
	})
	return nil
}

func tagOf(field *ast.Field, encoding string) (string, bool) {
	if field.Tag == nil {
		return "", false
	}
	tag, _ := strconv.Unquote(field.Tag.Value) // the parser has checked it
	return reflect.StructTag(tag).Lookup(encoding)
}

// hasTags reports whether a type has a tag for the encoding, not counting the named types that it refers to.
func hasTags(expr ast.Expr, encoding string) bool {
	for node := range ast.Preorder(expr) {
		if field, ok := node.(*ast.Field); ok {
			if _, ok := tagOf(field, encoding); ok {
				return true
			}
		}
	}
	return false
}

// fields returns the lines for all structs with tags, and for the structs that those contain.
func (s *structs) fields() []string {
	for name, d := range s.types {
		for _, encoding := range encodings {
			isTransient := encoding == "json" && slices.Contains(transientJSON, d.dir)
			if hasTags(d.expr, encoding) && !isTransient {
				s.describe(encoding, name, d)
			}
		}
	}
	return slices.Sorted(maps.Keys(s.lines))
}

// describe returns a type as it is encoded: without pointers, and with names only for structs. It adds the fields of
// those. name is for a struct that has none of its own.
func (s *structs) describe(encoding, name string, d declaration) string {
	part := func(expr ast.Expr) string { return s.describe(encoding, name, declaration{expr, d.dir, d.imports}) }
	var named string
	switch expr := d.expr.(type) {
	case *ast.StructType:
		s.addFields(encoding, name, expr, d)
		return name
	case *ast.StarExpr:
		return part(expr.X)
	case *ast.MapType:
		return "map[" + part(expr.Key) + "]" + part(expr.Value)
	case *ast.ArrayType:
		if expr.Len == nil {
			return "[]" + part(expr.Elt)
		}
		return "[" + types.ExprString(expr.Len) + "]" + part(expr.Elt)
	case *ast.IndexExpr:
		return part(expr.X) + "[" + part(expr.Index) + "]"
	case *ast.Ident:
		named = d.dir + "." + expr.Name
	case *ast.SelectorExpr:
		named = d.imports[types.ExprString(expr.X)] + "." + expr.Sel.Name
	}
	if target, ok := s.types[named]; ok {
		return s.describe(encoding, named, target)
	}
	return types.ExprString(d.expr) // predeclared, or from another module
}

func (s *structs) addFields(encoding, name string, st *ast.StructType, d declaration) {
	prefix := encoding + " " + name
	if s.visited[prefix] {
		return
	}
	s.visited[prefix] = true
	isArray := slices.ContainsFunc(st.Fields.List, func(field *ast.Field) bool {
		tag, _ := tagOf(field, encoding)
		return strings.Contains(tag, ",as_array")
	})
	position := 0
	for _, field := range st.Fields.List {
		tag, isTagged := tagOf(field, encoding)
		if tag == "-" || (encoding == "toml" && !isTagged) { // only a field with a tag is an option
			continue
		}
		// Whether a zero value is written makes no difference to the reader.
		tagName, options, _ := strings.Cut(strings.NewReplacer(",omitempty", "", ",omitzero", "").Replace(tag), ",")
		for _, goName := range encodedNames(field) {
			key := tagName
			if isArray { // only the Go name shows that two fields of one type were swapped
				key = fmt.Sprintf("#%02d:%s", position, goName)
				position++
			} else if key == "" {
				key = goName
			}
			kind := s.describe(encoding, name+"."+key, declaration{field.Type, d.dir, d.imports})
			s.lines[strings.TrimSpace(strings.Join([]string{prefix, key, kind, options}, " "))] = true
		}
	}
}

// encodedNames returns the Go names in a field declaration that an encoder sees.
func encodedNames(field *ast.Field) (names []string) {
	if len(field.Names) == 0 {
		return []string{"(embedded)"}
	}
	for _, name := range field.Names {
		if name.IsExported() {
			names = append(names, name.Name)
		}
	}
	return names
}

func TestFieldChangesAreClassified(t *testing.T) {
	const source = `package p
type offset int64
type part struct{ Untagged bool; hidden bool }
type named struct {
	Start offset 'msgpack:"start"'
	Parts []*part 'msgpack:"parts,omitempty"'
}
type array struct {
	_msgpack struct{} 'msgpack:",as_array"'
	From, To int64
}
func save() { _ = struct{ N int 'json:"n"' }{} }`
	fields := func(source string) []string {
		s := newStructs()
		await.NoError(t, s.parse("p", "p.go", []byte(strings.ReplaceAll(source, "'", "`"))))
		return s.fields()
	}
	for name, c := range map[string]struct {
		old, edited string
		want        fieldChanges
	}{
		"Go name":          {"Start offset", "First offset", fieldChanges{}},
		"omitempty":        {",omitempty", "", fieldChanges{}},
		"unexported field": {"hidden", "secret", fieldChanges{}},
		"new field":        {"hidden", "More", fieldChanges{Added: []string{"msgpack p.part More bool"}}},
		"removed field":    {`"start"`, `"-"`, fieldChanges{Gone: []string{"msgpack p.named start int64"}}},
		"longer array":     {"From, To", "From, To, Step", fieldChanges{Grown: []string{"msgpack p.array #02:Step int64"}}},
		"tag":              {`"start"`, `"first"`, fieldChanges{Gone: []string{"msgpack p.named start int64"}, Added: []string{"msgpack p.named first int64"}}},
		"underlying type":  {"offset int64", "offset string", fieldChanges{Gone: []string{"msgpack p.named start int64"}, Added: []string{"msgpack p.named start string"}}},
		"untagged field":   {"Untagged", "Other", fieldChanges{Gone: []string{"msgpack p.part Untagged bool"}, Added: []string{"msgpack p.part Other bool"}}},
		"local struct":     {`"n"`, `"n,string"`, fieldChanges{Gone: []string{"json p.save.1 n int"}, Added: []string{"json p.save.1 n int string"}}},
		"order": {"From, To", "To, From", fieldChanges{
			Gone:  []string{"msgpack p.array #00:From int64", "msgpack p.array #01:To int64"},
			Grown: []string{"msgpack p.array #00:To int64", "msgpack p.array #01:From int64"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if !strings.Contains(source, c.old) {
				t.Fatalf("the source lacks %s", c.old)
			}
			got := compareFields(fields(source), fields(strings.Replace(source, c.old, c.edited, 1)))
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}
