package config

import (
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
)

// utf16Text encodes s as UTF-16, the way Windows writes it.
func utf16Text(s string, bigEndian bool) string {
	var b strings.Builder
	for _, u := range utf16.Encode([]rune(s)) {
		low, high := byte(u), byte(u>>8)
		if bigEndian {
			low, high = high, low
		}
		b.Write([]byte{low, high})
	}
	return b.String()
}

func TestTextFromWindowsIsRead(t *testing.T) {
	const text = "[gateway]\r\nname = \"Halle Süd 🏭\"\r\n"
	for name, file := range map[string]string{
		"line ends":              text,
		"byte order mark":        "\ufeff" + text,
		"UTF-16 from PowerShell": utf16Text("\ufeff"+text, false),
		"UTF-16, big endian":     utf16Text("\ufeff"+text, true),
	} {
		c, err := Parse("f", []byte(file))
		if err != nil || c.Gateway.Name != "Halle Süd 🏭" {
			t.Errorf("%s: got name %q, %v", name, c.Gateway.Name, err)
		}
		if _, err := Parse("f", []byte(file[:len(file)/2])); err == nil {
			t.Errorf("%s: half of the text was accepted", name)
		}
	}
	for _, tiny := range []string{"", "\n", "\xff", "\xff\xfe", "\x00", "\x00\x00"} {
		Parse("f", []byte(tiny)) // must not panic
	}
}

func TestSyntaxErrorNamesWrongCharacter(t *testing.T) {
	for name, tc := range map[string]struct {
		text         string
		line, column int
		want         string
	}{
		"Latin-1":             {"[gateway]\nname = \"Halle S\xfcd\"\n", 2, 16, `the letter 'ü' is not in UTF-8`},
		"Latin-1, a comment":  {"# Höhe\n# H\xf6he\n", 2, 4, `the letter 'ö'`},
		"Windows-1252":        {"[gateway]\nname = \x93a\x94\n", 2, 8, "byte 0x93 is not UTF-8"},
		"curly quotes":        {"[gateway]\r\nname = ”a”\r\n", 2, 8, "curly quote ”"},
		"closing curly quote": {"[gateway]\nname = \"a”\nsite = \"b\"\n", 2, 10, "curly quote ”"},
		"key in curly quotes": {"‘a’ = 1", 1, 1, "curly quote ‘"},
		"UTF-16, no mark":     {utf16Text("[gateway]\r\n", false), 1, 2, "UTF-16 without a byte order mark"},
		"big endian, no mark": {utf16Text("# a\r\n", true), 1, 1, "UTF-16 without a byte order mark"},
		"from a web page":     {"[gateway]\nname\u00a0= \"a\"\n", 2, 5, "no-break space"},
	} {
		for _, overlay := range []bool{false, true} {
			inputs := []input{{"f", []byte(tc.text)}}
			if overlay {
				inputs = []input{{"first", nil}, {"f", []byte(tc.text)}}
			}
			_, d := read(inputs...)
			if len(d.errors) != 1 {
				t.Errorf("%s: got %v, want one error", name, d.err())
				continue
			}
			wrong := d.errors[0]
			gotFields := map[string]any{"file": wrong.File, "line": wrong.Line, "column": wrong.Column}
			wantFields := map[string]any{"file": "f", "line": tc.line, "column": tc.column}
			if diff := cmp.Diff(wantFields, gotFields); diff != "" {
				t.Errorf("%s: position (-want +got):\n%s", name, diff)
			}
			if !strings.Contains(wrong.Problem, tc.want) {
				t.Errorf("%s: got the problem %q, want %q", name, wrong.Problem, tc.want)
			}
		}
	}
	if c, err := Parse("f", []byte("[gateway]\nname = \"“a” b\" # “c”\n")); err != nil || c.Gateway.Name != "“a” b" {
		t.Errorf("curly quotes in a string: got %q, %v; want them in the name", c.Gateway.Name, err)
	}
}
