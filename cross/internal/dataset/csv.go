package dataset

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// header lists the required columns.
const header = "time,machine,item,value"

// FlagUsage is the usage text for a flag whose value is passed to [Load].
const FlagUsage = "CSV `file` of readings, plain or gzip, with the columns " + header + " (default: generated readings)"

// Load reads a CSV file in the format described in the package comment. It detects gzip from the file's
// contents. If path is empty, it returns the generated readings.
//
// Errors name the file and, where possible, the line, and suggest a fix. A file without any readings is an
// error.
func Load(path string) (*Set, error) {
	if path == "" {
		return Generate(), nil
	}
	f, err := os.Open(path)
	if err != nil {
		absolute, _ := filepath.Abs(path)
		return nil, fmt.Errorf("%s: %w; specify a CSV file with the columns %s, or omit it to use generated readings", absolute, errors.Unwrap(err), header)
	}
	defer f.Close()
	readings, err := parse(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return &Set{Name: filepath.Base(path), Readings: readings}, nil
}

func parse(file io.Reader) ([]Reading, error) {
	text, err := decode(file)
	if err != nil {
		return nil, explain(err)
	}
	rows := csv.NewReader(text)
	names, err := rows.Read()
	if err == io.EOF {
		return nil, fmt.Errorf("the file is empty; it needs the header %s and at least one reading", header)
	}
	if err != nil {
		return nil, explain(err)
	}
	columns, err := findColumns(names)
	if err != nil {
		line, _ := rows.FieldPos(0)
		return nil, fmt.Errorf("line %d: %w", line, err)
	}
	var readings []Reading
	for {
		row, err := rows.Read()
		if err == io.EOF {
			break
		}
		if err != nil {
			return nil, explain(err)
		}
		r, err := newReading(row[columns[0]], row[columns[1]], row[columns[2]], row[columns[3]])
		if err != nil {
			line, _ := rows.FieldPos(0)
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		readings = append(readings, r)
	}
	if len(readings) == 0 {
		return nil, errors.New("the file has only a header; add at least one reading")
	}
	return readings, nil
}

// decode decompresses gzip input and skips the byte order mark that spreadsheets write.
func decode(file io.Reader) (io.Reader, error) {
	const gzipMagic, byteOrderMark = "\x1f\x8b", "\ufeff"
	text := bufio.NewReader(file)
	if startsWith(text, gzipMagic) {
		plain, err := gzip.NewReader(text)
		if err != nil {
			return nil, err
		}
		text = bufio.NewReader(plain)
	}
	if startsWith(text, byteOrderMark) {
		_, _ = text.Discard(len(byteOrderMark))
	}
	return text, nil
}

func startsWith(r *bufio.Reader, prefix string) bool {
	start, _ := r.Peek(len(prefix)) // the next read will return the same error
	return bytes.Equal(start, []byte(prefix))
}

// explain adds a suggested fix to an error from reading the file.
func explain(err error) error {
	var syntax *csv.ParseError
	switch {
	case !errors.As(err, &syntax):
		return fmt.Errorf("%w; check that it is a complete CSV or gzip file", err)
	case errors.Is(err, csv.ErrFieldCount):
		return fmt.Errorf("line %d: the number of fields differs from the header; put a value that contains a comma in double quotes", syntax.StartLine)
	default:
		return fmt.Errorf(`line %d: %w; put the field in double quotes, and write a quote inside it as ""`, syntax.StartLine, syntax.Err)
	}
}

// findColumns returns the index in names of each required column.
func findColumns(names []string) (columns []int, err error) {
	for want := range strings.SplitSeq(header, ",") {
		i := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(strings.TrimSpace(name), want) })
		if i < 0 {
			return nil, fmt.Errorf("no column %q in %.80q; start the file with the header %s, separated by commas", want, strings.Join(names, ","), header)
		}
		columns = append(columns, i)
	}
	return columns, nil
}

func newReading(at, machine, item, value string) (Reading, error) {
	t, err := time.Parse(time.RFC3339, at)
	if err != nil {
		return Reading{}, fmt.Errorf("time %.40q is not in RFC 3339 format; write it like 2026-03-02T08:00:00.614Z", at)
	}
	if !utf8.ValidString(machine + item + value) {
		return Reading{}, errors.New("the text is not UTF-8; convert the file, for example with iconv -f latin1 -t utf-8")
	}
	if err := cmp.Or(checkLevel("machine", machine), checkLevel("item", item)); err != nil {
		return Reading{}, err
	}
	if size := len(machine) + len(item) + len(value); size > maxReadingBytes {
		return Reading{}, fmt.Errorf("machine, item and value total %d bytes; shorten them to at most %d", size, maxReadingBytes)
	}
	return Reading{Time: t, Machine: machine, Item: item, Value: value}, nil
}

// maxReadingBytes keeps the topic and payload well below a gateway's default size limit.
const maxReadingBytes = 4096

// checkLevel returns an error if name cannot be a level of a published topic (MQTT 5, section 4.7).
func checkLevel(column, name string) error {
	if name == "" {
		return fmt.Errorf("%s is empty; it needs a name, which becomes a level of the MQTT topic", column)
	}
	if strings.ContainsAny(name, "+#/") || strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf("%s %.40q cannot be a level of an MQTT topic; remove +, #, / and control characters", column, name)
	}
	return nil
}
