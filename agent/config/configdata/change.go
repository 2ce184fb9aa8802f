package configdata

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/human"
)

// Change is a signed change to the site config, made without access to the site's current document. It does
// not include file contents.
//
// Its JSON is signed and stored.
type Change struct {
	Site     string        `json:"site"`     // the site's name
	Revision int64         `json:"revision"` // time of signing, in Unix seconds
	Timeout  time.Duration `json:"timeout"`
	Force    bool          `json:"force,omitempty"` // only check that the site reads commands again

	Replacement *Document `json:"replacement,omitempty"` // if not nil, its Text and Files replace the entire site config
	Steps       []Step    `json:"steps,omitempty"`

	Signature string `json:"signature,omitempty"`
}

const changeContext = "cistern site config change 1"

func (c Change) message() []byte {
	c.Signature = ""
	b, _ := json.Marshal(c) // cannot fail: only strings and numbers
	return b
}

// Verify checks that one of operators signed the change for the named site, and returns that operator's key.
func (c *Change) Verify(operators operator.PublicKeys, site string) (operator.PublicKey, error) {
	by, err := operators.Verify(changeContext, c.message(), c.Signature)
	if err == nil && c.Site != site {
		err = fmt.Errorf("signed for the site %q", c.Site)
	}
	return by, err
}

// Derivation proves that the site built a document from signed changes. It takes the place of the document's
// signature.
type Derivation struct {
	Base    *Document `json:"base,omitempty"` // committed and signed, without file contents; nil if there was no site config
	Changes []Change  `json:"changes"`        // oldest first; only the first may replace the entire site config
}

// Last returns the latest change. The derivation must be valid.
func (d *Derivation) Last() *Change { return &d.Changes[len(d.Changes)-1] }

// Continues reports whether d, which must be valid, includes everything in an older committed document, which
// may be nil. Without this check, a stolen gateway could apply an operator's change to an outdated or empty
// site config.
func (d *Document) Continues(committed *Document) bool {
	v := d.Derived
	if v == nil || committed == nil {
		return true
	}
	if v.Base != nil && v.Base.Revision >= committed.Revision {
		return true
	}
	if v.Changes[0].Replacement != nil && v.Changes[0].Revision >= committed.Revision {
		return true
	}
	previous := committed.Derived
	if previous == nil || baseRevision(previous) != baseRevision(v) {
		return false
	}
	return len(previous.Changes) <= len(v.Changes) &&
		slices.EqualFunc(previous.Changes, v.Changes[:len(previous.Changes)], func(a, b Change) bool { return a.Signature == b.Signature })
}

func baseRevision(v *Derivation) int64 {
	if v.Base == nil {
		return 0
	}
	return v.Base.Revision
}

// Has reports whether d includes the change c. d may be nil.
func (d *Document) Has(c *Change) bool {
	return d != nil && d.Derived != nil && slices.ContainsFunc(d.Derived.Changes, func(x Change) bool { return x.Signature == c.Signature })
}

// includes reports whether d is a revision, or was derived from it. d may be nil.
func (d *Document) includes(revision int64) bool {
	switch {
	case d == nil:
		return false
	case d.Derived == nil:
		return d.Revision == revision
	}
	return slices.ContainsFunc(d.Derived.Changes, func(c Change) bool { return c.Revision == revision })
}

// Outcome is the state of a change to the site config, or to the users, at its site.
//
// Its JSON is stored in the site's table.
type Outcome struct {
	Revision int64  `json:"revision"`
	Label    string `json:"label,omitempty"` // the same at all sites that were sent the change
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
}

// IsOf reports whether o is about the same change as sent. Two operators can sign theirs in the same second, and 0.10.0 has no labels.
func (o Outcome) IsOf(sent Outcome) bool {
	return o.Revision == sent.Revision && (o.Label == "" || o.Label == sent.Label)
}

// HasFailed reports whether the site is known not to have the change.
func (o Outcome) HasFailed() bool { return o.State == RolledBack || o.State == NotAllowed }

// Limits of an Outcome that a site remembers.
const (
	MaxLabelBytes  = 40
	maxReasonBytes = 1 << 10
)

// Shortened returns o within its limits.
func (o Outcome) Shortened() Outcome {
	o.Label = human.Shorten(o.Label, MaxLabelBytes)
	o.Reason = human.Shorten(o.Reason, maxReasonBytes)
	return o
}

// Response is a site's response to a request through Kafka, in its delivery receipt. Other sites may read the Outcome in the
// reports, so the names of users and topics go into the remaining fields.
type Response struct {
	Outcome
	Detail          string   `json:"detail,omitempty"`           // completes Reason
	WasNotSet       bool     `json:"was_not_set,omitempty"`      // the change only unsets options that the site config lacks
	Skipped         []string `json:"skipped,omitempty"`          // the users that were not changed, if others were
	UnknownUsers    []string `json:"unknown_users,omitempty"`    // are removed now, but the site had no password for them
	HasCertificates bool     `json:"has_certificates,omitempty"` // such a user may have logged in with a certificate
}

// MaxOutcomes is how many changes to its config a site remembers, and how many to its users. Each report has them all.
const MaxOutcomes = 4

// Values of Outcome.State.
const (
	RollingOut = "rolling out"
	Committed  = "committed"
	RolledBack = "rolled back"
	NotAllowed = "rejected"
)

// Step records a call to siteconfig.Draft.Set or Unset. Its effect must be the same in every version, because
// gateways verify a Derivation by replaying its steps.
type Step struct {
	Path  string `json:"path"`
	Value string `json:"value,omitempty"` // the file's name if File is set
	File  *File  `json:"file,omitempty"`
	Unset bool   `json:"unset,omitempty"`
}

// Sign signs the change.
func (c *Change) Sign(k *operator.Key) { c.Signature = k.Sign(changeContext, c.message()) }
