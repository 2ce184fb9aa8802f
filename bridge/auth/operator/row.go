package operator

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Row is a value of a table, with its place.
type Row struct {
	Table    string // without prefix, such as "users"
	Site     string // the name of the site, as in the configuration
	Key      string
	Revision uint64 // of the key's value: higher than that of the previous one
	Value    []byte // an empty one deletes the key
}

const (
	rowContext = "cistern row 1"
	// rowPrefix begins a signed value. The revision, the signature, a line break and the value follow.
	rowPrefix = "cistern-signed-1 "
)

// message returns the signed bytes.
func (r *Row) message() []byte {
	return append(fmt.Appendf(nil, "%q %q %q %d\n", r.Table, r.Site, r.Key, r.Revision), r.Value...)
}

// Seal returns the row's value with its revision and a signature, as it is stored in the table.
func (k *Key) Seal(r Row) []byte {
	return append(fmt.Appendf(nil, "%s%d %s\n", rowPrefix, r.Revision, k.Sign(rowContext, r.message())), r.Value...)
}

// maxClockError is the largest accepted difference between the clocks of two operators' machines.
const maxClockError = 24 * time.Hour

// CheckRevision returns an error for a revision that a gateway can't have at this time. Revisions are Unix seconds, or count
// from 1. A false gateway could name the highest one, and the next change would be the last that is possible.
func CheckRevision(revision uint64, now time.Time) error {
	if limit := now.Add(maxClockError).Unix(); limit < 0 || revision > uint64(limit) {
		return fmt.Errorf("the gateway returns revision %d, which is in the future: correct the clock of this machine, or use a gateway that you trust", revision)
	}
	return nil
}

// split returns the parts of a sealed value. If it is not signed, ok is false and value is all of it.
func split(sealed []byte) (revision uint64, signature string, value []byte, ok bool) {
	head, value, found := bytes.Cut(sealed, []byte("\n"))
	text, signed := strings.CutPrefix(string(head), rowPrefix)
	number, signature, _ := strings.Cut(text, " ")
	revision, err := strconv.ParseUint(number, 10, 64)
	if !found || !signed || err != nil {
		return 0, "", sealed, false
	}
	return revision, signature, value, true
}

// Value returns a table's value without its signature, which is not checked.
func Value(sealed []byte) []byte {
	_, _, value, _ := split(sealed)
	return value
}

// Revision returns the revision of a signed value, or 0.
func Revision(sealed []byte) uint64 {
	revision, _, _, _ := split(sealed)
	return revision
}

// Open checks a table's value. place has the Table, Site and Key at which it was found. Open returns the row and its
// operator, or ErrSignature.
func (k PublicKeys) Open(place Row, sealed []byte) (Row, PublicKey, error) {
	revision, signature, value, ok := split(sealed)
	if !ok {
		return Row{}, PublicKey{}, ErrSignature
	}
	place.Revision, place.Value = revision, value
	by, err := k.Verify(rowContext, place.message(), signature)
	if err != nil {
		return Row{}, PublicKey{}, err
	}
	return place, by, nil
}

// MayReplace reports whether a table's value may be replaced by a new one. place is as for Open. A signed row is only replaced by
// a signed row with a higher revision. So a change needs an operator's key, and older rows can't be restored.
//
// A key's first value is not checked here, to save time at the start. Readers check each value with Open.
func (k PublicKeys) MayReplace(place Row, old, new []byte) bool {
	if len(k) == 0 || len(old) == 0 || bytes.Equal(old, new) {
		return true
	}
	row, _, err := k.Open(place, new)
	if err == nil && row.Revision > Revision(old) {
		return true
	}
	_, _, err = k.Open(place, old)
	return err != nil
}
