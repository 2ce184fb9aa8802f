package configdata

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/human"
)

// Document has the settings of a site in one revision.
//
// Its JSON is signed and stored, so the keys must not change.
type Document struct {
	Site      string          `json:"site,omitempty"` // ID; "" for a gateway on its own
	Revision  int64           `json:"revision"`       // begins with 1
	Confirmed bool            `json:"confirmed,omitempty"`
	Trial     time.Duration   `json:"trial,omitempty"` // time limit for the confirmation
	Text      string          `json:"text"`            // TOML; paths are names in Files
	Files     map[string]File `json:"files,omitempty"` // by name

	Signature string      `json:"signature,omitempty"` // of an operator; see Sign
	Derived   *Derivation `json:"derived,omitempty"`   // in place of Signature, after a change through the centre
}

// File is a file that the settings name.
type File struct {
	SHA256  string `json:"sha256"`
	Content []byte `json:"content,omitempty"` // left out in requests if the site has the file
}

// NewFile returns a file with its checksum.
func NewFile(content []byte) File { return File{Checksum(content), content} }

// Checksum returns the File.SHA256 of a content.
func Checksum(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

// Limits of a document.
const (
	maxPackedBytes = 60 << 10 // compressed; a table has room for 64 KiB
	MaxPlainBytes  = 1 << 20  // uncompressed
	MinTrial       = 5 * time.Second
	MaxTrial       = 24 * time.Hour
	TrialDefault   = 5 * time.Minute
)

// ErrTooLarge is the error for settings that don't fit into the site's table.
var ErrTooLarge = errors.New("the settings are too large")

// WithoutContent returns a copy of the document without the contents of its files.
func (d *Document) WithoutContent() *Document {
	short := *d
	short.Files = map[string]File{}
	for name, f := range d.Files {
		short.Files[name] = File{SHA256: f.SHA256}
	}
	return &short
}

// signatureContext names the purpose of an operator's signature.
const signatureContext = "cistern settings 1"

// message returns the bytes that an operator signs: the document with the checksums of its files, not their contents.
func (d *Document) message() []byte {
	short := d.WithoutContent()
	short.Signature = ""
	b, _ := json.Marshal(short) // it has only strings and numbers
	return b
}

// Sign signs the document.
func (d *Document) Sign(k *operator.Key) { d.Signature = k.Sign(signatureContext, d.message()) }

// HasSameSettings reports whether two documents have the same text and files.
func (d *Document) HasSameSettings(as *Document) bool {
	return d.Text == as.Text && maps.EqualFunc(d.Files, as.Files, IsSameFile)
}

// IsSameFile reports whether two files have the same checksum.
func IsSameFile(a, b File) bool { return a.SHA256 == b.SHA256 }

// Complete adds the contents that were left out, from documents that have the same files.
func (d *Document) Complete(known ...*Document) {
	for name, f := range d.Files {
		for _, k := range known {
			if k == nil || f.Content != nil {
				continue
			}
			for _, has := range k.Files {
				if has.SHA256 == f.SHA256 && has.Content != nil {
					f.Content = has.Content
				}
			}
		}
		d.Files[name] = f
	}
}

var validFileName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,99}$`)

// Validate returns an error if the document is not complete.
func (d *Document) Validate() error {
	if d.Revision < 1 {
		return fmt.Errorf("the revision is %d; must be 1 or more", d.Revision)
	}
	if d.Trial < MinTrial || d.Trial > MaxTrial {
		return fmt.Errorf("the trial takes %s; allowed are %s to %s", d.Trial, MinTrial, human.Age(MaxTrial))
	}
	for _, name := range slices.Sorted(maps.Keys(d.Files)) {
		if !validFileName.MatchString(name) || name == TextFile {
			return fmt.Errorf("a file of the settings can't have the name %q", name)
		}
		if Checksum(d.Files[name].Content) != d.Files[name].SHA256 {
			return fmt.Errorf("the content of the file %s is missing or damaged", name)
		}
	}
	return nil
}

// Pack returns the document for the site's table.
func (d *Document) Pack() ([]byte, error) { return Compress(d) }

// Compress returns v as compressed JSON, or ErrTooLarge.
func Compress(v any) ([]byte, error) {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	if err := errors.Join(json.NewEncoder(w).Encode(v), w.Close()); err != nil {
		return nil, err
	}
	if b.Len() > maxPackedBytes {
		return nil, fmt.Errorf("%w: with their files they have %s after compression, and at most %s are allowed",
			ErrTooLarge, human.Bytes(int64(b.Len())), human.Bytes(maxPackedBytes))
	}
	return b.Bytes(), nil
}

// Unpack returns the document that Pack has packed.
func Unpack(packed []byte) (*Document, error) {
	d := new(Document)
	if err := Decompress(packed, d); err != nil {
		return nil, err
	}
	return d, d.Validate()
}

// Decompress decodes the result of Compress into v. It reads at most MaxPlainBytes of JSON.
func Decompress(packed []byte, v any) error {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return err
	}
	return json.NewDecoder(io.LimitReader(r, MaxPlainBytes)).Decode(v)
}

// IsNewer reports whether the document replaces another one, which may be nil. Revisions of different sites can't be
// compared: a gateway that has joined another site takes the settings of that site.
func (d *Document) IsNewer(than *Document) bool {
	return d != nil && (than == nil || d.Site != than.Site || d.Revision > than.Revision)
}

// Snapshot is the part of a gateway's effective configuration that applies to its whole site, with the files that it names.
type Snapshot struct {
	Text  string            `json:"text"` // TOML; each path is siteconfig.SnapshotDir and a name in Files
	Files map[string][]byte `json:"files"`
}

// VerifySignature returns an error unless one of the operators has signed the document itself. Gateways use siteconfig.Verify, which
// also accepts a document with a Derivation.
func (d *Document) VerifySignature(operators operator.PublicKeys) error {
	_, err := operators.Verify(signatureContext, d.message(), d.Signature)
	return err
}

// TextFile is the name of the file in which a gateway stores Document.Text, next to the document's Files.
const TextFile = "site.toml"
