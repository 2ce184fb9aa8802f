package tail

import (
	"encoding/base64"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
)

// csvHeader starts with a byte order mark, without which Excel does not read a file as UTF-8.
const csvHeader = "\uFEFFtime_utc,topic,value,stream,partition,offset,key,client,time_note\n"

// csvTime has no T and no zone, since either makes spreadsheets treat a time as text.
const csvTime = "2006-01-02 15:04:05.000"

// CSV writes records for a spreadsheet, one row each (RFC 4180). Its methods return the writer's errors.
type CSV struct{ w io.Writer }

// NewCSV writes the header row.
func NewCSV(w io.Writer) (CSV, error) {
	_, err := io.WriteString(w, csvHeader)
	return CSV{w}, err
}

// Write writes the row of a record.
func (c CSV) Write(r *api.TailRecord) error {
	value := string(r.ValueBase64)
	if r.Value != nil {
		value = *r.Value
	}
	client := ""
	for _, h := range r.Headers {
		if h.Key == record.HeaderClient {
			client = h.Value
		}
	}
	timeNote := ""
	if r.TimeUncertain {
		timeNote = "uncertain"
	}
	_, err := fmt.Fprintf(c.w, "%s,%s,%s,%s,%d,%d,%s,%s,%s\n",
		r.Time.UTC().Format(csvTime), cell(r.Topic), cell(value), cell(r.Stream), r.Partition, r.Offset, cell(r.Key), cell(client), timeNote)
	return err
}

// WriteIncomplete writes a last row that says why records may be missing, because a file outlives the error message.
// The web UI recognizes this row.
func (c CSV) WriteIncomplete(cause error) error {
	_, err := fmt.Fprintf(c.w, "INCOMPLETE,%s,,,,,,,\n", cell(human.Printable(human.OneLine(cause.Error()))))
	return err
}

const base64Prefix = "base64:"

// formulaSigns begin a formula. Some spreadsheets also accept the fullwidth forms.
const formulaSigns = "-=+@＝＋－＠"

var (
	plainNumber = regexp.MustCompile(`^\s*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?\s*$`)
	// laterFormula matches a formula after a semicolon or a line break. Where the semicolon is the list separator, as in
	// much of Europe, Excel does not recognize this file's quotes, and starts a new cell there.
	laterFormula = regexp.MustCompile(`[;\r\n]"*[` + formulaSigns + `][^;\r\n]*`)
)

// cell returns a CSV field for bytes that a device has chosen. Bytes that are not text become base64. A ' is put before
// whatever a spreadsheet could run as a formula.
func cell(s string) string {
	if !isText(s) || strings.HasPrefix(s, base64Prefix) {
		return base64Prefix + base64.StdEncoding.EncodeToString([]byte(s))
	}
	if mayBeFormula(s) {
		s = "'" + s
	}
	s = laterFormula.ReplaceAllStringFunc(s, func(match string) string {
		separator, rest := match[:1], match[1:]
		if plainNumber.MatchString(rest) {
			return match
		}
		return separator + "'" + rest
	})
	if strings.ContainsAny(s, ",;\t\r\n\"") {
		return `"` + strings.ReplaceAll(s, `"`, `""`) + `"`
	}
	return s
}

// mayBeFormula reports whether a spreadsheet could run a cell. It may trim spaces first.
func mayBeFormula(s string) bool {
	first, _ := utf8.DecodeRuneInString(strings.TrimSpace(s))
	return strings.ContainsRune(formulaSigns, first) && !plainNumber.MatchString(s)
}

// isText reports whether s is UTF-8 without control characters, other than tabs and line breaks.
func isText(s string) bool {
	isControl := func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n", r) }
	return utf8.ValidString(s) && !strings.ContainsFunc(s, isControl)
}
