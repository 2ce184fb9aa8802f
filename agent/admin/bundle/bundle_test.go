package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A part that fails, hangs or is too large is reported as such, and the other parts are complete.
func TestWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := make(chan struct{})
		defer close(end)
		part := func(name string, get func(io.Writer) error) Part {
			return Part{Name: name, Content: "text", Timeout: time.Minute, Get: func(_ context.Context, w io.Writer) error { return get(w) }}
		}
		var out bytes.Buffer
		results, err := Write(t.Context(), &out, "b", []Part{
			part("fails", func(io.Writer) error { return errors.New("no disk") }),
			part("hangs", func(w io.Writer) error { fmt.Fprint(w, "begin"); <-end; return nil }),
			part("large", func(w io.Writer) error { _, err := w.Write(make([]byte, maxPartBytes+1)); return err }),
			part("works", func(w io.Writer) error { _, err := fmt.Fprint(w, "all"); return err }),
		})
		if err != nil {
			t.Fatal(err)
		}
		want := []Result{
			{"fails", "missing: no disk"},
			{"hangs", "text (5B), incomplete: not finished after 1m0s"},
			{"large", "text (4.0MiB), incomplete: the rest is left out: the limit is 4.0MiB"},
			{"works", "text (3B)"},
		}
		if fmt.Sprint(results) != fmt.Sprint(want) {
			t.Errorf("got %q\nwant %q", results, want)
		}
		names := ""
		plain, err := gzip.NewReader(&out)
		if err != nil {
			t.Fatal(err)
		}
		for archive := tar.NewReader(plain); ; {
			header, err := archive.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			names += fmt.Sprintf("%s %d ", header.Name, header.Size)
		}
		if !strings.HasPrefix(names, "b/hangs 5 b/large 4194304 b/works 3 b/contents.txt ") {
			t.Errorf("files: got %s", names)
		}
	})
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"can't reach mqtt://gateway:hunter2@upstream:1883":                        "can't reach mqtt://…@upstream:1883",
		"mqtt://gateway:hun/t@er2@upstream:1883":                                  "mqtt://…@upstream:1883",
		`site.operators = ["cistern-operator-key-1:KFQ5yUi9_Z-W anna"]`:           `site.operators = ["cistern-operator-key… anna"]`,
		"cistern-site-key-1:bdiUNH2nfNw":                                          "cistern-site-key…",
		`msg="mqtt: client rejected" user=press-7 client=a`:                       `msg="mqtt: client rejected" user="…" client=a`,
		`msg=x user="press 7" client=a`:                                           `msg=x user="…" client=a`,
		`{"user": "press-7", "client_id": "a"}`:                                   `{"user": "…", "client_id": "a"}`,
		`"detail": "a (user \"press7\", 10.0.0.17): rejected"`:                    `"detail": "a (user \"…\", 10.0.0.17): rejected"`,
		`password = 'hunter 2' # comment`:                                         `password = "…" # comment`,
		`sasl.jaas.password: hunter2`:                                             `sasl.jaas.password: "…"`,
		`mqtt.password_file = "/etc/cistern/users"`:                               `mqtt.password_file = "/etc/cistern/users"`,
		"press-7:$7$1000$c2FsdA==$aGFzaA==":                                       "press-7:…",
		"-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----\nrest": "…\nrest",
		"-----BEGIN PRIVATE KEY-----\nMHc":                                        "…",
	} {
		if got := string(Redact([]byte(text))); got != want {
			t.Errorf("%s\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestLogKeepsLatestLines(t *testing.T) {
	var l Log
	last := ""
	for i := range 20000 {
		last = fmt.Sprintf("line %d of the log\n", i)
		if _, err := io.WriteString(&l, last); err != nil {
			t.Fatal(err)
		}
	}
	var b bytes.Buffer
	if _, err := l.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	got := b.String()
	if len(got) > maxLogBytes || len(got) < maxLogBytes-100 {
		t.Errorf("got %d bytes, want almost %d", len(got), maxLogBytes)
	}
	if !strings.HasPrefix(got, "line ") {
		t.Errorf("the log starts with %.20q, want a whole line", got)
	}
	if !strings.HasSuffix(got, last) {
		t.Errorf("the log does not end with the last line, %q", last)
	}
}

// Redaction keeps JSON valid, whatever its strings contain, and still removes secrets.
func FuzzRedactJSON(f *testing.F) {
	for _, text := range []string{
		"diffuser:7", `user "x`, `token: \`, "mqtt://a:b@c", `password = "a\"b"`, "-----BEGIN PRIVATE KEY-----", `": "`, "$7$1$a$b", "user=",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		whole, _ := json.MarshalIndent(map[string]any{
			"a": text, "list": []string{text, text}, "map": map[string]int{text: 1}, "max_user": 7, "token": nil,
			"user": "hunter2", "error": "dial mqtt://anna:hunter2@host", "z": "last",
		}, "", "  ")
		redacted := redactJSON(whole)
		var got map[string]any
		if err := json.Unmarshal(redacted, &got); err != nil {
			t.Fatalf("%v in:\n%s", err, redacted)
		}
		if got["z"] != "last" || got["max_user"] != 7.0 {
			t.Errorf("other members have changed:\n%s", redacted)
		}
		if got["user"] != "…" || got["error"] != "dial mqtt://…@host" {
			t.Errorf("a secret was not redacted:\n%s", redacted)
		}
	})
}
