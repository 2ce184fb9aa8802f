package admin

import (
	"cmp"
	"encoding"
	"encoding/json"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// object is a mapping in the OpenAPI description.
type object = map[string]any

// declarations is what reflection does not know about a package.
type declarations struct {
	comments  map[string]string   // by "Type" and "Type.Field"
	constants map[string]string   // the literal values, by name
	values    map[string][]string // the string constants of each type
	requests  map[string]variable // the variables that declare an api.Route, by pattern
}

type variable struct{ name, comment string }

var routePattern = regexp.MustCompile(`Pattern: ("[^"]+")`)

// parseDeclarations reads the source of a package of this module.
func parseDeclarations(t *testing.T, importPath string) *declarations {
	d := &declarations{map[string]string{}, map[string]string{}, map[string][]string{}, map[string]variable{}}
	names, err := filepath.Glob(filepath.Join("../..", strings.TrimPrefix(importPath, "cistern/"), "*.go"))
	await.NoError(t, err)
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		source, err := os.ReadFile(name)
		await.NoError(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.ParseComments|parser.SkipObjectResolution)
		await.NoError(t, err)
		for _, declaration := range file.Decls {
			group, ok := declaration.(*ast.GenDecl)
			if !ok {
				continue
			}
			for _, spec := range group.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					d.addType(spec, cmp.Or(spec.Doc, group.Doc))
				case *ast.ValueSpec:
					if group.Tok == token.CONST {
						d.addConstants(spec)
					} else if m := routePattern.FindSubmatch(source[spec.Pos()-file.FileStart : spec.End()-file.FileStart]); m != nil {
						pattern, _ := strconv.Unquote(string(m[1]))
						d.requests[pattern] = variable{spec.Names[0].Name, cmp.Or(spec.Doc, group.Doc).Text()}
					}
				}
			}
		}
	}
	return d
}

func (d *declarations) addType(spec *ast.TypeSpec, comment *ast.CommentGroup) {
	// Later paragraphs are about the Go code.
	d.comments[spec.Name.Name], _, _ = strings.Cut(comment.Text(), "\n\n")
	if s, ok := spec.Type.(*ast.StructType); ok {
		for _, field := range s.Fields.List {
			for _, name := range field.Names {
				d.comments[spec.Name.Name+"."+name.Name] = cmp.Or(field.Comment, field.Doc).Text()
			}
		}
	}
}

func (d *declarations) addConstants(spec *ast.ValueSpec) {
	for i, value := range spec.Values {
		literal := types.ExprString(value)
		text, notString := strconv.Unquote(literal)
		if _, notNumber := strconv.Atoi(literal); notString == nil || notNumber == nil {
			d.constants[spec.Names[i].Name] = literal
		}
		if name, ok := spec.Type.(*ast.Ident); ok && notString == nil {
			d.values[name.Name] = append(d.values[name.Name], text)
		}
	}
}

// schemas derives JSON schemas from Go types by the rules of encoding/json, and their descriptions from the
// doc comments.
type schemas struct {
	t          *testing.T
	packages   map[string]*declarations
	components object
	types      map[string]reflect.Type // by the name of their component
}

func newSchemas(t *testing.T) *schemas {
	return &schemas{t, map[string]*declarations{}, object{}, map[string]reflect.Type{}}
}

func (s *schemas) source(importPath string) *declarations {
	if s.packages[importPath] == nil {
		s.packages[importPath] = parseDeclarations(s.t, importPath)
	}
	return s.packages[importPath]
}

// direction says whether a type is part of a request, where every field may be omitted.
type direction bool

const inRequest, inResponse direction = true, false

// of returns the schema of a type. It does not allow null for the value itself: see [schemas.orNull].
func (s *schemas) of(t reflect.Type, dir direction) object {
	switch {
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[time.Duration]():
		return object{"type": "integer", "format": "int64", "description": "nanoseconds"}
	case t.Kind() == reflect.Pointer:
		return s.of(t.Elem(), dir)
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return object{"type": "string"}
	case t.Implements(reflect.TypeFor[json.Marshaler]()) && !isList(t):
		s.t.Fatalf("%s has its own JSON encoding, which needs a case in schemas.of", t)
	}
	switch t.Kind() {
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.String:
		return s.ofString(t)
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Uint8, reflect.Uint16:
		return object{"type": "integer", "format": "int32"}
	case reflect.Int, reflect.Int64, reflect.Uint32:
		return object{"type": "integer", "format": "int64"}
	case reflect.Uint, reflect.Uint64:
		return object{"type": "integer", "minimum": 0}
	case reflect.Float32, reflect.Float64:
		return object{"type": "number"}
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 {
			return object{"type": "string", "format": "byte"}
		}
		return object{"type": "array", "items": s.orNull(t.Elem(), dir)}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": s.orNull(t.Elem(), dir)}
	case reflect.Struct:
		return s.ofStruct(t, dir)
	}
	s.t.Fatalf("%s needs a case in schemas.of", t)
	return nil
}

// isList reports whether t is api's list type, which is never null.
func isList(t reflect.Type) bool {
	return t.PkgPath() == "cistern/agent/api" && strings.HasPrefix(t.Name(), "list[")
}

// orNull is like [schemas.of], but also allows null if the type's zero value is encoded like that.
func (s *schemas) orNull(t reflect.Type, dir direction) object {
	schema := s.of(t, dir)
	if slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, t.Kind()) && !isList(t) {
		return with(schema, "nullable", true)
	}
	return schema
}

// with adds a keyword to a schema. OpenAPI 3.0 ignores the siblings of a $ref, so that is wrapped first.
func with(schema object, keyword string, value any) object {
	if schema["$ref"] != nil {
		schema = object{"allOf": []object{schema}}
	}
	schema[keyword] = value
	return schema
}

// ofString lists the constants of a string type. They are not an enum, because later versions may add some.
func (s *schemas) ofString(t reflect.Type) object {
	if t.PkgPath() == "" || len(s.source(t.PkgPath()).values[t.Name()]) == 0 {
		return object{"type": "string"}
	}
	return s.component(t, func() object {
		return object{"type": "string", "x-extensible-enum": s.source(t.PkgPath()).values[t.Name()]}
	})
}

func (s *schemas) ofStruct(t reflect.Type, dir direction) object {
	build := func() object {
		schema := object{"type": "object", "properties": object{}}
		s.addFields(schema, t, dir, dir == inRequest)
		return schema
	}
	if t.Name() == "" {
		return build()
	}
	return s.component(t, build)
}

// component returns a reference to the schema of a named type, which it builds the first time.
func (s *schemas) component(t reflect.Type, build func() object) object {
	name := componentName(t)
	switch s.types[name] {
	case nil:
		s.types[name] = t // before build, because the type may contain itself
		schema := build()
		if text := s.prose(t, s.source(t.PkgPath()).comments[t.Name()]); text != "" {
			schema["description"] = text
		}
		s.components[name] = schema
	case t:
	default:
		s.t.Fatalf("%s and %s are both named %s", t, s.types[name], name)
	}
	return object{"$ref": "#/components/schemas/" + name}
}

// componentName returns a name such as Document for package api, and fleet.View for any other.
func componentName(t reflect.Type) string {
	if t.PkgPath() == "cistern/agent/api" {
		return t.Name()
	}
	return path.Base(t.PkgPath()) + "." + t.Name()
}

// addFields adds the fields of a struct, including those of its embedded structs, to an object's schema.
func (s *schemas) addFields(schema object, t reflect.Type, dir direction, allOptional bool) {
	properties := schema["properties"].(object)
	var embedded []reflect.Type
	for field := range t.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous && name == "" {
			embedded = append(embedded, field.Type)
			continue
		}
		name = cmp.Or(name, field.Name)
		if name == "-" || !field.IsExported() || properties[name] != nil {
			continue
		}
		// omitempty has no effect on a struct.
		isOmitted := options == "omitzero" || (options == "omitempty" && field.Type.Kind() != reflect.Struct)
		property := s.orNull(field.Type, dir)
		if isOmitted {
			property = s.of(field.Type, dir)
		} else if !allOptional {
			required, _ := schema["required"].([]string)
			schema["required"] = append(required, name)
		}
		if text := s.fieldComment(t, field.Name); text != "" {
			if unit, ok := property["description"]; ok {
				text += " (" + unit.(string) + ")"
			}
			property = with(property, "description", text)
		}
		properties[name] = property
	}
	for _, t := range embedded { // last, because the struct's own fields hide theirs
		if t.Kind() == reflect.Pointer {
			s.addFields(schema, t.Elem(), dir, true)
		} else {
			s.addFields(schema, t, dir, allOptional)
		}
	}
}

func (s *schemas) fieldComment(t reflect.Type, field string) string {
	if t.Name() == "" {
		return ""
	}
	return s.prose(t, s.source(t.PkgPath()).comments[t.Name()+"."+field])
}

var goName = regexp.MustCompile(`[.\w]*\w`)

// prose rewrites a doc comment for readers of the JSON: the fields of t get their JSON names, the constants
// of its package their values, and nil becomes null.
func (s *schemas) prose(t reflect.Type, comment string) string {
	constants := s.source(cmp.Or(t.PkgPath(), "cistern/agent/api")).constants
	text := goName.ReplaceAllStringFunc(comment, func(word string) string {
		if t.Kind() == reflect.Struct && word != t.Name() {
			field, _ := t.FieldByName(word)
			if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "" && name != "-" {
				return "`" + name + "`"
			}
		}
		if value, ok := constants[word]; ok {
			return "`" + value + "`"
		}
		if word == "nil" {
			return "null"
		}
		return word
	})
	return strings.Join(strings.Fields(text), " ")
}

// firstSentence returns the first sentence of a text.
func firstSentence(text string) string { return new(doc.Package).Synopsis(text) }
