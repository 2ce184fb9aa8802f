// Package human formats values for people to read: sizes in binary units, exact counts, and ages in two units.
// [Groups] merges things that share a message.
package human

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// integer is the set of types that Count and Plural accept.
type integer interface {
	~int | ~int32 | ~int64 | ~uint64
}

// Count formats n with thousands separators: 1,234,567.
func Count[N integer](n N) string {
	s := fmt.Sprint(n)
	sign := ""
	if s[0] == '-' {
		sign = "-"
		s = s[1:]
	}
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return sign + s
}

// Plural formats a count with its noun: 1 record, 2 batches, 3,600 records.
func Plural[N integer](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	if strings.HasSuffix(noun, "ch") {
		noun += "e"
	}
	return Count(n) + " " + noun + "s"
}

// Rate formats a per-second rate: 0, 3.5, 1,200.
func Rate(perSecond float64) string {
	if perSecond > 0 && perSecond < 10 {
		return fmt.Sprintf("%.1f", perSecond)
	}
	return Count(int64(math.Round(perSecond)))
}

// Bytes formats a size in powers of 1024, rounded up like `df -h`, with the config's units: 155B, 4.0KiB, 1.5MiB, 70GiB.
func Bytes(n int64) string {
	const units = "BKMGTPE"
	size := float64(n)
	unit := 0
	for size >= 1024 {
		size = size / 1024
		unit++
	}
	if unit == 0 {
		return strconv.FormatInt(n, 10) + "B"
	}
	if tenths := math.Ceil(size * 10); tenths < 100 {
		return fmt.Sprintf("%.1f%ciB", tenths/10, units[unit])
	}
	if size = math.Ceil(size); size == 1024 {
		return fmt.Sprintf("1.0%ciB", units[unit+1])
	}
	return fmt.Sprintf("%.0f%ciB", size, units[unit])
}

// Age formats d with its two largest units: 45s, 3m, 2h5m, 3d4h.
func Age(d time.Duration) string {
	minutes := int(d.Minutes())
	hours := int(d.Hours())
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case minutes < 60:
		return fmt.Sprintf("%dm", minutes)
	case hours < 24:
		return fmt.Sprintf("%dh%dm", hours, minutes%60)
	}
	return fmt.Sprintf("%dd%dh", hours/24, hours%24)
}

// Seconds is like Age but takes seconds. It returns "-" if s is negative.
func Seconds(s float64) string {
	if s < 0 {
		return "-"
	}
	return Age(time.Duration(min(s, 1e9) * float64(time.Second)))
}

// maxRoughSeconds is the longest time that Roughly and About show as a number: 10 years, in seconds.
const maxRoughSeconds = 10 * 365 * 24 * 3600

// Roughly formats an estimate, given in seconds, rounded to a single unit: 1 minute, 5 hours, 14 months, 10+
// years.
func Roughly(seconds int64) string {
	const hour, day, year = 3600, 24 * 3600, 365 * 24 * 3600
	in := func(unit int64, name string) string { return Plural(max(1, (seconds+unit/2)/unit), name) }
	switch {
	case seconds > maxRoughSeconds:
		return "10+ years"
	case seconds >= 3*year:
		return in(year, "year")
	case seconds >= 90*day:
		return in(year/12, "month")
	case seconds >= 2*day:
		return in(day, "day")
	case seconds >= 2*hour:
		return in(hour, "hour")
	}
	return in(60, "minute")
}

// About is like Roughly but reads well in a sentence: about 14 months, more than 10 years.
func About(seconds int64) string {
	if seconds > maxRoughSeconds {
		return "more than 10 years"
	}
	return "about " + Roughly(seconds)
}

// OneLine joins the lines of an error message with "; ", dropping duplicates.
func OneLine(s string) string {
	var kept []string
	for line := range strings.Lines(s) {
		if line = strings.TrimSpace(line); !slices.Contains(kept, line) {
			kept = append(kept, line)
		}
	}
	return strings.Join(kept, "; ")
}

// Printable escapes control characters, so that text from a device can't change the terminal.
func Printable(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return r == utf8.RuneError || (!unicode.IsPrint(r) && r != '\t') }) {
		return s
	}
	q := strconv.Quote(s)
	return strings.ReplaceAll(q[1:len(q)-1], `\"`, `"`)
}

// Capitalize returns s with its first letter in upper case, if that is an ASCII letter.
func Capitalize(s string) string {
	if s == "" || s[0] >= utf8.RuneSelf {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}
