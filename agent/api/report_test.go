package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// The example in the documentation is a valid report, and every field is either explained or shown in the
// example.
func TestReportDocs(t *testing.T) {
	text, err := os.ReadFile("REPORT.md")
	await.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## The report\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, example, _ := strings.Cut(section, "```json\n")
	example, _, _ = strings.Cut(example, "```")
	var r Report
	d := json.NewDecoder(strings.NewReader(example))
	d.DisallowUnknownFields()
	await.NoError(t, d.Decode(&r))
	again, err := json.Marshal(&r)
	await.NoError(t, err)
	var short bytes.Buffer
	if err := json.Compact(&short, []byte(example)); err != nil || short.String() != string(again) {
		t.Errorf("the example is\n%s, %v\nthe same report is\n%s", &short, err, again)
	}
	if w := r.Warnings[0]; w.Warning != w.Code.Warning() {
		t.Errorf("the warning of the example is %+v, want %+v", w.Warning, w.Code.Warning())
	}
	for i := range reflect.TypeFor[Report]().NumField() {
		name, _, _ := strings.Cut(reflect.TypeFor[Report]().Field(i).Tag.Get("json"), ",")
		if !strings.Contains(section, `"`+name+`"`) && !strings.Contains(section, "`"+name+"`") {
			t.Errorf("%s is not documented", name)
		}
	}
}

// A stolen gateway could send a huge report, which the others would otherwise store and send upstream.
func TestOversizedReport(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	await.NoError(t, err)
	size := 0
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%q", strings.Repeat("x", size))
	})}
	defer server.Close()
	go func() { _ = server.Serve(l) }()
	for _, size = range []int{MaxReportBytes - 2, MaxReportBytes - 1} {
		value, err := NewClient(path).Report(t.Context())
		if accepted := size+2 <= MaxReportBytes; accepted != (err == nil && len(value) == size+2) {
			t.Errorf("%d bytes: got %d bytes, %v", size+2, len(value), err)
		}
	}
}
