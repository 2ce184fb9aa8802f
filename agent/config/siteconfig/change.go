package siteconfig

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/gossip/transport/sitekey"
)

// Change is a signed change of the settings, made without the site's document. It has no contents of files.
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

// Order is a Change on its way through the centre.
type Order struct {
	Change
	Files map[string]File `json:"contents,omitempty"` // those that the change names, by checksum
}

// OrderTopic follows downlink.RequestPrefix in the topic of an Order.
const OrderTopic = "settings"

// Set implements Editor.
func (o *Order) Set(path, value string) error {
	step, err := newStep(path, value)
	if err != nil {
		return err
	}
	if err := newDraft().apply(step); err != nil { // finds a path that is no key
		return err
	}
	if step.File != nil {
		o.addFile(*step.File)
		step.File = &File{SHA256: step.File.SHA256}
	}
	o.Steps = append(o.Steps, step)
	return nil
}

// Unset implements Editor. Only the site knows whether the key is set.
func (o *Order) Unset(path string) error {
	o.Steps = append(o.Steps, Step{Path: path, Unset: true})
	return nil
}

// Replace implements Editor. All files have to be on this machine.
func (o *Order) Replace(file, text string) error {
	draft := newDraft()
	if err := draft.Replace(file, text); err != nil {
		return err
	}
	whole, err := draft.Document("", 0, 0)
	o.Whole, o.Steps, o.Files = whole.WithoutContent(), nil, nil
	for _, f := range whole.Files {
		o.addFile(f)
	}
	return err
}

func (o *Order) addFile(f File) {
	if o.Files == nil {
		o.Files = map[string]File{}
	}
	o.Files[f.SHA256] = f
}

// Seal signs the order, and returns it encrypted.
func (o *Order) Seal(by *operator.Key, siteKey sitekey.Key) ([]byte, error) {
	o.Signature = by.Sign(changeContext, o.message())
	packed, err := pack(o)
	return siteKey.Seal(packed), err
}

// OpenOrder returns the order that Seal has encrypted with one of the keys. It does not check the signature.
func OpenOrder(sealed []byte, keys []sitekey.Key) (*Order, error) {
	for _, k := range keys {
		if packed, ok := k.Open(sealed); ok {
			o := new(Order)
			return o, unpack(packed, o)
		}
	}
	return nil, errors.New("it is not encrypted with a key of this site: check --key-file")
}

// Derivation is the proof of a document that the site has made from changes. It takes the place of the document's signature.
type Derivation struct {
	Base    *Document `json:"base,omitempty"` // confirmed, signed, without contents; nil for no settings
	Changes []Change  `json:"changes"`        // in their order; only the first may have Whole
}

// changesMax limits the changes of a Derivation. Each costs every gateway a check of its signature.
const changesMax = 100

// Derive returns the document that an order makes of another one, which may be nil. site is the site's ID.
func (o *Order) Derive(site string, from *Document) (*Document, error) {
	v := new(Derivation)
	switch {
	case from == nil || o.Whole != nil:
	case from.Derived != nil:
		v.Base, v.Changes = from.Derived.Base, slices.Clone(from.Derived.Changes)
	default:
		v.Base = from.WithoutContent()
	}
	v.Changes = append(v.Changes, o.Change)
	draft, err := v.draft()
	if err != nil {
		return nil, err
	}
	d, err := draft.Document(site, o.Revision, o.Trial)
	d.Derived = v
	d.Complete(&Document{Files: o.Files})
	return d, err
}

// draft returns the base with the changes.
func (v *Derivation) draft() (d *Draft, err error) {
	if len(v.Changes) > changesMax {
		return nil, fmt.Errorf("the site takes %d single changes in a row: send all settings with `cistern config apply`", changesMax)
	}
	d = newDraft()
	if v.Base != nil {
		d, err = Edit(v.Base)
	}
	for _, c := range v.Changes {
		if c.Whole != nil && err == nil {
			d, err = Edit(c.Whole)
		}
		for i := 0; i < len(c.Steps) && err == nil; i++ {
			err = d.apply(c.Steps[i])
		}
	}
	return d, err
}

// Last returns the latest change. The derivation must be valid.
func (v *Derivation) Last() *Change { return &v.Changes[len(v.Changes)-1] }

// verify returns an error unless d is the result of the derivation, and operators have signed all its parts.
func (v *Derivation) verify(d *Document, operators operator.PublicKeys) error {
	var revision int64
	if b := v.Base; b != nil {
		if b.Derived != nil || !b.Confirmed || b.Site != d.Site || b.Verify(operators) != nil {
			return operator.ErrSignature
		}
		revision = b.Revision
	}
	draft, err := v.draft()
	if err != nil || len(v.Changes) == 0 || d.Revision != v.Last().Revision || d.Trial != v.Last().Trial {
		return operator.ErrSignature
	}
	for _, c := range v.Changes {
		if _, err := c.Verify(operators, v.Last().Site); err != nil || c.Revision <= revision {
			return operator.ErrSignature
		}
		revision = c.Revision
	}
	if want, err := draft.Document("", 0, 0); err != nil || !hasSameValues(d, want) {
		return operator.ErrSignature
	}
	return nil
}

// hasSameValues is HasSameSettings for texts that different versions may have formatted.
func hasSameValues(a, b *Document) bool {
	x, errX := Edit(a)
	y, errY := Edit(b)
	return errX == nil && errY == nil && reflect.DeepEqual(x.values, y.values) && maps.EqualFunc(a.Files, b.Files, isSameFile)
}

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
	OnTrial    = "on trial"
	Kept       = "kept"
	TakenBack  = "taken back"
	NotAllowed = "refused"
)
