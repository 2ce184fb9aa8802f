package devicetime

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"
	"strings"
	"testing"
	"time"
)

var (
	taken   = time.Date(2027, 1, 9, 6, 30, 15, 123e6, time.UTC).UnixMilli() // 1799476215123
	arrival = taken + (6 * time.Hour).Milliseconds()
)

func TestFormats(t *testing.T) {
	second := taken - 123
	for value, want := range map[string]int64{
		`"2027-01-09T06:30:15Z"`:                     second,
		`"2027-01-09T06:30:15.123Z"`:                 taken,
		`"2027-01-09T06:30:15.123999999Z"`:           taken,
		`"2027-01-09T07:30:15.123+01:00"`:            taken,
		`"2027-01-09T12:15:15.123+05:45"`:            taken,
		`"2027-01-08T20:30:15.123-10:00"`:            taken,
		`"2027-01-09T06:30:15-00:00"`:                second,
		`"2027-01-09t06:30:15z"`:                     second,
		`"2027-01-09 07:30:15.123000+01:00"`:         taken,  // Python's str
		`"2027-01-09T07:30:15+0100"`:                 second, // strftime's %z
		`"2027-01-09T07:30:15+01"`:                   second,
		`"2027-01-09T07:30:15.123\u002B01:00"`:       taken,           // .NET escapes the plus
		`"2027-01-09T07:30+01:00"`:                   second - 15_000, // Java's toString
		`"2027-01-09T07:30:15+01:00[Europe/Berlin]"`: second,
		`"2027-01-09 07:30:15 +0100"`:                second,
		`"2027-01-09 06:30:15.123 UTC"`:              taken,
		`1799476215`:                                 second,
		`1799476215.123`:                             taken,
		`1799476215.1239`:                            taken,
		`1.799476215123e9`:                           taken,
		`1799476215123`:                              taken,
		`1799476215123.9`:                            taken,
		`1799476215123456`:                           taken,
		`1799476215123000000`:                        taken,
		`1799476215123456789`:                        taken,
		`"1799476215"`:                               second,
		`"1799476215.123"`:                           taken,
		`"1799476215123"`:                            taken,
		`"1799476215123456789"`:                      taken,
		`1000000000`:                                 1e12,
		fmt.Sprint(arrival + 60_000):                 arrival + 60_000,
	} {
		if got, problem := new(Reader).Read([]byte(`{"t":`+value+`}`), "/t", arrival); got != want || problem != "" {
			t.Errorf("%s: got %d and %q, want %d", value, got, problem, want)
		}
	}
}

// A float64 can't hold most fractions exactly.
func TestEveryMillisecondIsExact(t *testing.T) {
	var r Reader
	for ms := taken; ms < taken+2000; ms++ {
		for _, value := range []string{fmt.Sprintf("%d.%03d", ms/1000, ms%1000), fmt.Sprint(ms), fmt.Sprint(ms, "000"), fmt.Sprint(ms, "000000"), fmt.Sprint(ms, "999")} {
			if got, problem := r.Read([]byte("["+value+"]"), "/0", arrival); got != ms {
				t.Fatalf("%s: got %d and %q, want %d", value, got, problem, ms)
			}
		}
	}
}

func TestUnusableTimes(t *testing.T) {
	for want, values := range map[Problem][]string{
		Missing: {`null`},
		NoZone:  {`"2027-01-09T06:30"`, `"2027-01-09T06:30:15[Europe/Berlin]"`, `"2027-01-09T06:30:15"`, `"2027-01-09 06:30:15.123"`},
		Unset: {`0`, `-1`, `86400`, `4711000`, `"0"`, `-1e300`, `"-Inf"`, `"1970-01-01T00:00:07Z"`, `"1980-01-06T00:00:00Z"`, `"2000-01-01T00:10:00+01:00"`,
			`"0001-01-01T00:00:00Z"`, `946684800000`},
		Future: {fmt.Sprint(arrival + 60_001), `4294967295`, `18446744073709551615`, `1e300`, `"Inf"`, `"9999-12-31T23:59:59Z"`, `20270109063015`},
		Unreadable: {`""`, `"soon"`, `"NaN"`, `1e999`, `true`, `{}`, `[1799476215]`, `"2027-01-09"`, `"09.01.2027 06:30:15"`, `"2027-02-30T06:30:15Z"`,
			`"2027-01-09T06:30:15 CET"`, `"2027-[1234567890"`, strings.Repeat("1", 1<<20)},
		NotJSON: {``, `NaN`, `'x'`, `"2027`},
	} {
		for _, value := range values {
			if got, problem := new(Reader).Read([]byte(`{"t":`+value+`}`), "/t", arrival); got != arrival || problem != want {
				t.Errorf("%.40s: got %d and %q, want the time of arrival and %q", value, got, problem, want)
			}
		}
	}
}

func TestPointers(t *testing.T) {
	var r Reader // a failure must leave nothing behind for the next payload
	for _, test := range []struct {
		pointer jsontext.Pointer
		payload string // T stands for the time
		want    Problem
	}{
		{"/rx/time", `{"time":1,"data":{"time":2,"rx":{"time":3}},"rx":{"rssi":-80,"time":T}}`, ""},
		{"/rx/1/time", `{"rx":[{"time":1},{"time":T}]}`, ""},
		{"/a~1b/c~0d", `{"a/b":{"c~d":T}}`, ""},
		{"/0", `{"0":T}`, ""},
		{"/", `{"":T}`, ""},
		{"/zeit_ä", `{"zeit_\u00e4":T}`, ""},
		{"/t", " {\r\n\t\"t\" : T }\n", ""},
		{"/t", `{"t":T,"t":1}`, ""},
		{"/t", "{\"unit\":\"\xb0C\",\"t\":T}", ""},
		{"/t", "{\"t\":T}\x00", ""}, // C firmware sends the terminator too
		{"/t", "\uFEFF{\"t\":T}", ""},
		{"/t", `{"time":T}`, Missing},
		{"/t", `{"T_":T,"x":{"t":T}}`, Missing},
		{"/rx/time", `{"rx":T}`, Missing},
		{"/rx/time", `{"rx":[T]}`, Missing},
		{"/rx/1", `{"rx":[T]}`, Missing},
		{"/rx/-1", `{"rx":[T]}`, Missing},
		{"/t", `T`, Missing},
		{"/t", ``, NotJSON},
		{"/t", `offline`, NotJSON},
		{"/t", "\x01\x02\xff", NotJSON},
		{"/t", `{"a":1`, NotJSON},
		{"/t", `{1:T}`, NotJSON},
		{"/t", `{"a":` + strings.Repeat("[", 1<<20), NotJSON},
	} {
		want := taken
		if test.want != "" {
			want = arrival
		}
		payload := strings.NewReplacer("T_", "T", "T", fmt.Sprint(taken)).Replace(test.payload)
		if got, problem := r.Read([]byte(payload), test.pointer, arrival); got != want || problem != test.want {
			t.Errorf("%s in %.80q: got %d and %q, want %d and %q", test.pointer, payload, got, problem, want, test.want)
		}
	}
}

func TestExampleShowsTheValue(t *testing.T) {
	long := `{"data":"` + strings.Repeat("x", 300) + `","t":"06:30"}`
	for payload, want := range map[string]string{
		`{"t":"06:30"}`: `a/b {"t":"06:30"}`,
		long:            "a/b " + long[:payloadBytes] + `… with the time "06:30"`,
		"":              "a/b (empty)",
		"\x1b[2J":       "a/b (4B, binary)",
	} {
		example := new(Reader).Example([]byte("a/b"), []byte(payload), "/t")
		if got := example.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add([]byte(`{"a":[1,{"b":"2027-01-09T07:30:15+0100"}]}`), "/a/1/b")
	f.Add([]byte(`{"x\u0041":1799476215.5}`), "/xA")
	f.Fuzz(func(t *testing.T, payload []byte, pointer string) {
		before := bytes.Clone(payload)
		got, problem := new(Reader).Read(payload, jsontext.Pointer(pointer), arrival)
		isInRange := setFrom <= got && got <= arrival+MaxAhead.Milliseconds()
		if !isInRange || (problem != "" && got != arrival) {
			t.Errorf("got %d and %q for the arrival %d", got, problem, arrival)
		}
		if !bytes.Equal(payload, before) {
			t.Errorf("the payload has changed to %q", payload)
		}
	})
}
