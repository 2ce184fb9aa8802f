//go:build e2e

package operations

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/guarantees"
)

// record identifies a record by its MQTT topic and sequence number.
type record struct {
	Topic string `json:"topic"`
	Seq   int64  `json:"seq"`
}

// records is a set of records.
type records map[record]struct{}

func (r records) has(one record) bool {
	_, ok := r[one]
	return ok
}

const payloadStart = `{"topic":`

func payload(topic string, seq int64) []byte {
	return fmt.Appendf(nil, payloadStart+`%q,"seq":%d}`, topic, seq)
}

func parseRecord(payload []byte) (r record, ok bool) {
	err := json.Unmarshal(payload, &r)
	return r, err == nil
}

// find adds every record whose payload appears in a file under dir, whatever the file's format.
func (r records) find(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // a running gateway removed it
		}
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		for {
			start := bytes.Index(text, []byte(payloadStart))
			if start < 0 {
				return err
			}
			text = text[start:]
			var found record
			if end := bytes.IndexByte(text, '}'); end > 0 && json.Unmarshal(text[:end+1], &found) == nil {
				r[found] = struct{}{}
			}
			text = text[1:]
		}
	})
}

// existing returns all records that are on a disk or upstream.
func (w *walk) existing(ctx context.Context) (records, error) {
	found := records{}
	for _, g := range w.gateways {
		if err := found.find(g.data()); err != nil {
			return nil, err
		}
	}
	stored, err := w.atUpstream(ctx)
	maps.Copy(found, stored)
	maps.Copy(w.seenAtUpstream, stored)
	return found, err
}

func (w *walk) atUpstream(ctx context.Context) (records, error) {
	all, err := w.readUpstream(ctx)
	stored := records{}
	for _, u := range all {
		if r, ok := parseRecord(u.Value); ok {
			stored[r] = struct{}{}
		}
	}
	return stored, err
}

func (w *walk) readUpstream(ctx context.Context) (all []fakekafka.Record, err error) {
	err = fakekafka.NewReader(w.upstream.Address()).Each(ctx, stream, func(r fakekafka.Record) { all = append(all, r) })
	return all, err
}

// trackDestroyed calls do and updates w.gone, attributing the records that it destroys to e. do may destroy
// records or restore destroyed ones. The upstream must be running before and after.
func (w *walk) trackDestroyed(ctx context.Context, e guarantees.Exception, do func() error) error {
	before, err := w.existing(ctx)
	if err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	after, err := w.existing(ctx)
	if err != nil {
		return err
	}
	for r := range after {
		delete(w.gone, r)
		delete(before, r)
	}
	for r := range before {
		w.gone[r] = e
	}
	return nil
}
