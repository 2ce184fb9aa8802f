package config

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// sizeUnits lists the size units. A unit must precede any unit that is its suffix, because parseSize uses the
// first match.
var sizeUnits = []struct {
	word  string
	bytes float64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"kB", 1e3}, {"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1},
}

// parseSize parses a size in bytes, such as "64KiB", "1.5GiB", "500MB" or "4096".
func parseSize(s string) (int64, error) {
	number := strings.TrimSpace(s)
	unit := 1.0
	for _, u := range sizeUnits {
		if rest, ok := strings.CutSuffix(number, u.word); ok {
			number = strings.TrimSpace(rest)
			unit = u.bytes
			break
		}
	}
	n, err := strconv.ParseFloat(number, 64)
	if err != nil || !(n >= 0 && n*unit < math.MaxInt64) {
		return 0, fmt.Errorf("%q is not a size; sizes look like 4096, \"64KiB\", \"1.5GiB\", \"500MB\"", s)
	}
	return int64(n * unit), nil
}

const day = 24 * time.Hour

// weeksAndDays splits a duration into weeks, days and a remainder for time.ParseDuration.
var weeksAndDays = regexp.MustCompile(`(?s)^(?:(\d{1,4})w)?(?:(\d{1,4})d)?(.*)$`)

// ParseDuration is like [time.ParseDuration] but also accepts leading weeks and days: "50ms", "90s", "7d",
// "2w", "1d12h".
func ParseDuration(s string) (time.Duration, error) {
	parts := weeksAndDays.FindStringSubmatch(strings.TrimSpace(s))
	weeks, _ := strconv.Atoi(parts[1])
	days, _ := strconv.Atoi(parts[2])
	rest := parts[3]
	if rest == "" && parts[1]+parts[2] != "" {
		rest = "0"
	}
	d, err := time.ParseDuration(rest)
	total := time.Duration(7*weeks+days)*day + d
	if err != nil || d < 0 || total < d {
		return 0, fmt.Errorf("%q is not a duration; durations look like \"50ms\", \"90s\", \"12h\", \"7d\", \"2w\"", s)
	}
	return total, nil
}

// formatSize returns the shortest exact representation of a size: either a number of bytes or a string with a
// unit.
func formatSize(bytes int64) any {
	var best any = bytes
	for _, u := range sizeUnits {
		unit := int64(u.bytes)
		if text := fmt.Sprint(bytes/unit, u.word); bytes%unit == 0 && len(text) < len(fmt.Sprint(best)) {
			best = text
		}
	}
	return best
}

// formatDuration formats d in a form that ParseDuration accepts.
func formatDuration(d time.Duration) string {
	for _, u := range []struct {
		word string
		unit time.Duration
	}{{"d", day}, {"h", time.Hour}, {"m", time.Minute}} {
		if d > 0 && d%u.unit == 0 {
			return fmt.Sprint(int64(d/u.unit), u.word)
		}
	}
	return d.String()
}
