package human

import (
	"testing"
	"time"
)

func TestNumbers(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0B", 155: "155B", 1023: "1023B", 1024: "1.0KiB", 4097: "4.1KiB", 10_138: "10KiB", 10_241: "11KiB",
		1<<20 - 1: "1.0MiB", 1_572_864: "1.5MiB", 70 << 30: "70GiB", 1_319_413_953_331: "1.2TiB", 1<<63 - 1: "8.0EiB",
	} {
		if got := Bytes(n); got != want {
			t.Errorf("%d bytes: %q, want %q", n, got, want)
		}
	}
	for n, want := range map[int64]string{0: "0", 999: "999", 1000: "1,000", 1234567: "1,234,567", -1: "-1", -1234: "-1,234"} {
		if got := Count(n); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
	for n, want := range map[int]string{0: "0 batches", 1: "1 batch", 3600: "3,600 batches"} {
		if got := Plural(n, "batch"); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
}

func TestEstimates(t *testing.T) {
	const day = 24 * 3600
	for seconds, want := range map[int64]string{
		1: "about 1 minute", 5400: "about 90 minutes", 9100: "about 3 hours", 2*day - 3600: "about 47 hours", 89 * day: "about 89 days",
		425 * day: "about 14 months", 1300 * day: "about 4 years", 3651 * day: "more than 10 years", 1<<63 - 1: "more than 10 years",
	} {
		if got := About(seconds); got != want {
			t.Errorf("%d s: %q, want %q", seconds, got, want)
		}
	}
}

func TestAges(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 59 * time.Second: "59s", 61 * time.Second: "1m", 125 * time.Minute: "2h5m", 76 * time.Hour: "3d4h",
	} {
		if got := Age(d); got != want {
			t.Errorf("%s: %q, want %q", d, got, want)
		}
	}
	for s, want := range map[float64]string{-1: "-", 3: "3s", 1e300: "11574d1h"} {
		if got := Seconds(s); got != want {
			t.Errorf("%f seconds: %q, want %q", s, got, want)
		}
	}
}

func TestOneLine(t *testing.T) {
	for in, want := range map[string]string{"": "", "a": "a", "a\na\nb\n": "a; b"} {
		if got := OneLine(in); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}

func TestPrintableEscapesControlCharacters(t *testing.T) {
	for in, want := range map[string]string{
		`{"c":1}`: `{"c":1}`, "grün\t": "grün\t", "a\x1b[2Jb": `a\x1b[2Jb`, "a\nb": `a\nb`, "\xff": `\xff`,
		"\u202e\"x\"": `\u202e"x"`, "\u009b": `\u009b`,
	} {
		if got := Printable(in); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}
