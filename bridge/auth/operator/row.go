package operator

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Row is a table value together with its location.
type Row struct {
	Table    string // without its prefix, such as "users"
	Site     string // the site name from the local config
	Key      string
	Revision uint64 // must be higher than that of the key's previous value
	Value    []byte // an empty value deletes the key
}

const (
	rowContext = "cistern row 1"
	// rowPrefix starts a signed value. It is followed by the revision, the signature, a newline and the
	// value.
	rowPrefix = "cistern-signed-1 "
)

// message returns the bytes that the signature covers.
func (r *Row) message() []byte {
	return append(fmt.Appendf(nil, "%q %q %q %d\n", r.Table, r.Site, r.Key, r.Revision), r.Value...)
}

// Seal signs a row and returns its stored form, which consists of the revision, the signature and the value.
func (k *Key) Seal(r Row) []byte {
	return append(fmt.Appendf(nil, "%s%d %s\n", rowPrefix, r.Revision, k.Sign(rowContext, r.message())), r.Value...)
}

// maxClockSkew is the maximum accepted clock skew between two operators' workstations.
const maxClockSkew = 24 * time.Hour

// CheckRevision returns an error if a revision reported by a gateway is too far in the future. Revisions are
// either Unix seconds or count up from 1. Without this check, a malicious gateway could report a revision
// near the maximum, and the next change would be the last one possible.
func CheckRevision(revision uint64, now time.Time) error {
	if limit := now.Add(maxClockSkew).Unix(); limit < 0 || revision > uint64(limit) {
		return fmt.Errorf("the gateway returned revision %d, which is in the future: correct this host's clock, or use a gateway that you trust", revision)
	}
	return nil
}

// split splits a sealed value into its parts. If it is not signed, ok is false and value is the whole input.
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

// Value returns a stored value without its signature. It does not verify the signature.
func Value(sealed []byte) []byte {
	_, _, value, _ := split(sealed)
	return value
}

// Revision returns the revision of a signed value, or 0 if the value is not signed.
func Revision(sealed []byte) uint64 {
	revision, _, _, _ := split(sealed)
	return revision
}

// Open verifies a stored value and returns the row and the operator who signed it. The first argument gives
// the Table, Site and Key where the value was found. Open returns [ErrSignature] if the value has no valid
// signature.
func (k PublicKeys) Open(location Row, sealed []byte) (Row, PublicKey, error) {
	revision, signature, value, ok := split(sealed)
	if !ok {
		return Row{}, PublicKey{}, ErrSignature
	}
	location.Revision = revision
	location.Value = value
	signer, err := k.Verify(rowContext, location.message(), signature)
	if err != nil {
		return Row{}, PublicKey{}, err
	}
	return location, signer, nil
}

// MayReplace reports whether a stored value may be replaced by a new one. The first argument is the same as
// for [PublicKeys.Open]. A signed row can only be replaced by a signed row with a higher revision, so every
// change requires an operator key and old rows cannot be replayed.
//
// To keep startup fast, the first value of a key is not verified here. Readers verify every value with Open.
func (k PublicKeys) MayReplace(location Row, old, new []byte) bool {
	if len(k) == 0 || len(old) == 0 || bytes.Equal(old, new) {
		return true
	}
	row, _, err := k.Open(location, new)
	if err == nil && row.Revision > Revision(old) {
		return true
	}
	_, _, err = k.Open(location, old)
	return err != nil
}
