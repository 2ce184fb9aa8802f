package dataset

import (
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	head = "time,machine,item,value\n"
	when = "2026-03-02T08:00:00.614Z"
	row  = when + ",lathe-1,x,1.5\n"
)

var start = time.Date(2026, time.March, 2, 8, 0, 0, 614e6, time.UTC)

func writeFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "readings.csv")
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func compress(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write([]byte(text)) // writes to a buffer cannot fail
	_ = w.Close()
	return b.String()
}

func TestLoadAcceptsCommonVariants(t *testing.T) {
	want := []Reading{{start, "lathe-1", "x", "1.5"}}
	for name, content := range map[string]string{
		"plain":              head + row,
		"gzip":               compress(head + row),
		"no final newline":   head + strings.TrimSpace(row),
		"empty lines":        "\n" + head + "\n" + row + "\n",
		"from a spreadsheet": "\ufeffTime, Machine, Item, Value\r\n" + when + `,"lathe-1",x,1.5` + "\r\n",
		"other columns":      "value,unit,item,machine,time\n1.5,mm,x,lathe-1," + when,
	} {
		got, err := Load(writeFile(t, content))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !slices.Equal(got.Readings, want) {
			t.Errorf("%s: got %v, want %v", name, got.Readings, want)
		}
	}
}

func TestLoadExplainsBadFiles(t *testing.T) {
	whole := compress(head + strings.Repeat(row, 1000))
	for _, c := range []struct{ name, content, want string }{
		{"empty", "", "the file is empty"},
		{"only a header", head, "only a header"},
		{"no header", row, `line 1: no column "time"`},
		{"missing column", "time,machine,value\n", `line 1: no column "item"`},
		{"semicolons", "time;machine;item;value\n", "separated by commas"},
		{"too few fields", head + row + when + ",m,x\n", "line 3: the number of fields"},
		{"decimal comma", head + when + ",m,x,1,5\n", "line 2: the number of fields"},
		{"open quote", head + when + `,m,x,"a` + "\n" + row, "line 2: extraneous or missing"},
		{"bad time", head + row + "yesterday,m,x,1\n", `line 3: time "yesterday"`},
		{"no machine", head + when + ",,x,1\n", "line 2: machine is empty"},
		{"wildcard", head + when + ",m,x#,1\n", `line 2: item "x#" cannot be a level`},
		{"control character", head + when + ",m\x00,x,1\n", `line 2: machine "m\x00" cannot be a level`},
		{"Latin-1", head + when + ",m,x,20 \xb0C\n", "line 2: the text is not UTF-8"},
		{"huge value", head + when + ",m,x," + strings.Repeat("1", maxReadingBytes), "line 2: machine, item and value total 4098 bytes"},
		{"gzip without a header", whole[:4], "complete CSV or gzip file"},
		{"truncated gzip", whole[:len(whole)/2], "complete CSV or gzip file"},
		{"gzip with a wrong checksum", whole[:len(whole)-8] + "12345678", "invalid checksum"},
	} {
		path := writeFile(t, c.content)
		_, err := Load(path)
		if err == nil || !strings.HasPrefix(err.Error(), path+": ") || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an error with the path and %q", c.name, err, c.want)
		}
	}
}

func TestLoadExplainsBadPaths(t *testing.T) {
	dir := t.TempDir()
	for path, want := range map[string]string{dir: "is a directory", filepath.Join(dir, "missing.csv"): "no such file"} {
		if _, err := Load(path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", path, err, want)
		}
	}
}

func TestPayloadQuotesNonNumbers(t *testing.T) {
	for value, want := range map[string]string{
		"1.5": `1.5`, "-2e3": `-2e3`, "": `""`, "007": `"007"`, "1 2": `"1 2"`, " 1": `" 1"`, "NaN": `"NaN"`, "null": `"null"`, `"1"`: `"\"1\""`,
	} {
		want = `{"seq":7,"time":"` + when + `","machine":"m","item":"x","value":` + want + `}`
		if got := string(Reading{start, "m", "x", value}.Payload(7)); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestReplayStartsOverWithLaterTimes(t *testing.T) {
	s := &Set{Readings: []Reading{{Time: start, Value: "a"}, {Time: start.Add(time.Minute), Value: "b"}}}
	for i := 1; i < 6; i++ {
		got, previous := s.At(i), s.At(i-1)
		if want := s.Readings[i%2].Value; got.Value != want || !got.Time.After(previous.Time) {
			t.Errorf("reading %d: got %v, want the value %s and a time after %v", i, got, want, previous.Time)
		}
	}
}

func TestMultiplyStaggersTheCopies(t *testing.T) {
	s := &Set{Readings: []Reading{{Machine: "m", Item: "a"}, {Machine: "m", Item: "b"}}}
	var got []string
	for _, r := range s.Multiply(2).Readings {
		got = append(got, r.Topic())
	}
	if want := []string{"shop/m-1/a", "shop/m-2/b", "shop/m-1/b", "shop/m-2/a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSplitKeepsEachTopicOnOneDevice(t *testing.T) {
	var s Set
	for i, item := range "abacadbc" {
		s.Readings = append(s.Readings, Reading{Item: string(item), Value: string(rune('0' + i))})
	}
	for n, want := range map[int][]string{
		1: {"a0b1a2c3a4d5b6c7"},
		2: {"a0a2a4d5", "b1c3b6c7"},
		9: {"a0a2a4", "b1b6", "c3c7", "d5"},
	} {
		var got []string
		for _, device := range s.Split(n) {
			text := ""
			for _, r := range device.Readings {
				text += r.Item + r.Value
			}
			got = append(got, text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d devices: got %q, want %q", n, got, want)
		}
	}
}

// Benchmark runs are comparable only if they replay the same readings.
func TestGeneratedReadingsAreRepeatable(t *testing.T) {
	if !slices.Equal(Generate().Readings, Generate().Readings) {
		t.Error("two calls returned different readings")
	}
}
