package configdata

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/auth/operator"
)

// Change is a signed change of the settings, made without the site's document. It has no contents of files.
//
// Its JSON is signed and stored, so the keys must not change.
type Change struct {
	Site     string        `json:"site"`     // its name
	Revision int64         `json:"revision"` // the time of the signature, in Unix seconds
	Trial    time.Duration `json:"trial"`
	Force    bool          `json:"force,omitempty"` // the site only has to read commands again

	Whole *Document `json:"whole,omitempty"` // its Text and Files replace all settings; nil if they stay
	Steps []Step    `json:"steps,omitempty"`

	Signature string `json:"signature,omitempty"`
}

const changeContext = "cistern settings change 1"

func (c Change) message() []byte {
	c.Signature = ""
	b, _ := json.Marshal(c) // it has only strings and numbers
	return b
}

// Verify returns the operator who has signed the change for the site with this name, or an error.
func (c *Change) Verify(operators operator.PublicKeys, site string) (operator.PublicKey, error) {
	by, err := operators.Verify(changeContext, c.message(), c.Signature)
	if err == nil && c.Site != site {
		err = fmt.Errorf("signed for the site %q", c.Site)
	}
	return by, err
}

// Derivation is the proof of a document that the site has made from changes. It takes the place of the document's signature.
type Derivation struct {
	Base    *Document `json:"base,omitempty"` // confirmed, signed, without contents; nil for no settings
	Changes []Change  `json:"changes"`        // in their order; only the first may have Whole
}

// Last returns the latest change. The derivation must be valid.
func (v *Derivation) Last() *Change { return &v.Changes[len(v.Changes)-1] }

// Continues reports whether a valid document leaves out nothing of an older confirmed one, which may be nil. Otherwise a stolen
// gateway could apply an operator's change to old settings, or to none.
func (d *Document) Continues(confirmed *Document) bool {
	v := d.Derived
	if v == nil || confirmed == nil || v.Base != nil && v.Base.Revision >= confirmed.Revision {
		return true
	}
	if v.Changes[0].Whole != nil && v.Changes[0].Revision >= confirmed.Revision {
		return true
	}
	was := confirmed.Derived
	return was != nil && baseRevision(was) == baseRevision(v) && len(was.Changes) <= len(v.Changes) &&
		slices.EqualFunc(was.Changes, v.Changes[:len(was.Changes)], func(a, b Change) bool { return a.Signature == b.Signature })
}

func baseRevision(v *Derivation) int64 {
	if v.Base == nil {
		return 0
	}
	return v.Base.Revision
}

// Has reports whether a change is part of the document, which may be nil.
func (d *Document) Has(c *Change) bool {
	return d != nil && d.Derived != nil && slices.ContainsFunc(d.Derived.Changes, func(x Change) bool { return x.Signature == c.Signature })
}

// Outcome is the state of a Change at its site.
type Outcome struct {
	Revision int64  `json:"revision"`
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
}

// Values of Outcome.State.
const (
	RollingOut = "rolling out"
	Committed  = "committed"
	RolledBack = "rolled back"
	NotAllowed = "rejected"
)

// Step is a call of siteconfig.Draft.Set or Unset. Its effect must be the same in all versions: gateways check a Derivation by repeating it.
type Step struct {
	Path  string `json:"path"`
	Value string `json:"value,omitempty"` // with File: its name
	File  *File  `json:"file,omitempty"`
	Unset bool   `json:"unset,omitempty"`
}

// Sign signs the change.
func (c *Change) Sign(k *operator.Key) { c.Signature = k.Sign(changeContext, c.message()) }
