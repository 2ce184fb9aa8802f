package siteconfig

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/transport/sitekey"
)

// ChangeRequest carries a Change and its files to a site via the upstream.
type ChangeRequest struct {
	configdata.Change
	Files map[string]configdata.File `json:"contents,omitempty"` // the files that the change references, by checksum

	// These are encrypted but not signed, so that 0.10.0 can still verify the change. They don't affect the resulting document.
	Label  string `json:"label,omitempty"`  // see configdata.Outcome
	Routes string `json:"routes,omitempty"` // the routes that the sender has changed, as TOML; see SetRoutes
}

// ChangeRequestTopic follows downlink.RequestPrefix in the topic of a change request. It is part of the wire format.
const ChangeRequestTopic = "site-config"

// Set implements Editor.
func (r *ChangeRequest) Set(path, value string) error {
	step, err := newStep(path, value)
	if err != nil {
		return err
	}
	if err := newDraft().apply(step); err != nil { // catches malformed option paths
		return err
	}
	if step.File != nil {
		r.addFile(*step.File)
		step.File = &configdata.File{SHA256: step.File.SHA256}
	}
	r.Steps = append(r.Steps, step)
	return nil
}

// SetRoutes implements Editor. The request has the whole list, because gateways must be able to replay it without their local
// config. The site rejects it if its routes are not the ones that the sender knows.
func (r *ChangeRequest) SetRoutes(current, next Routes) error {
	r.Routes = cmp.Or(r.Routes, current.String())
	r.Steps = slices.DeleteFunc(r.Steps, func(s configdata.Step) bool { return s.Path == routesOption })
	return r.Set(routesOption, next.String())
}

// Unset implements Editor. It never fails, because only the site knows whether the option is set.
func (r *ChangeRequest) Unset(path string) error {
	r.Steps = append(r.Steps, configdata.Step{Path: path, Unset: true})
	return nil
}

// Replace implements Editor. All referenced files must be on this host.
func (r *ChangeRequest) Replace(file, text string) error {
	draft := newDraft()
	if err := draft.Replace(file, text); err != nil {
		return err
	}
	whole, err := draft.Document("", 0, 0)
	r.Replacement = whole.WithoutContent()
	r.Steps = nil
	r.Files = nil
	for _, f := range whole.Files {
		r.addFile(f)
	}
	return err
}

// IsLive reports whether the request only names options that change without a restart.
func (r *ChangeRequest) IsLive() bool {
	needsRestart := func(s configdata.Step) bool { return !config.IsLive(s.Path) }
	return r.Replacement == nil && !slices.ContainsFunc(r.Steps, needsRestart)
}

func (r *ChangeRequest) addFile(f configdata.File) {
	if r.Files == nil {
		r.Files = map[string]configdata.File{}
	}
	r.Files[f.SHA256] = f
}

// Seal signs the request and returns it encrypted with the site key.
func (r *ChangeRequest) Seal(by *operator.Key, siteKey sitekey.Key) ([]byte, error) {
	r.Sign(by)
	packed, err := configdata.Compress(r)
	return siteKey.Seal(packed), err
}

// IsNeedless reports whether the request only unsets options that a document lacks. d may be nil.
func (r *ChangeRequest) IsNeedless(d *configdata.Document) bool {
	draft, err := Edit(cmp.Or(d, new(configdata.Document)))
	hasEffect := func(s configdata.Step) bool { return !s.Unset || !errors.Is(draft.Unset(s.Path), ErrNotSet) }
	return err == nil && r.Replacement == nil && !slices.ContainsFunc(r.Steps, hasEffect)
}

// OtherRoutesError means that a change would overwrite routes that its sender does not know.
type OtherRoutesError struct {
	Routes string // those of the site, as TOML
}

func (*OtherRoutesError) Error() string {
	return "the site has other routes than its directory: copy them into cistern.toml there, or replace them with `cistern config set mqtt.route=[...]`"
}

// CheckAgainst returns an error if the request changes more than it names, on a gateway with the layers l. from is the
// document that the request is applied to, and may be nil. next is the result. The error may be an [*OtherRoutesError].
func (r *ChangeRequest) CheckAgainst(l config.Layers, from, next *configdata.Document) error {
	l.Site = cmp.Or(from, new(configdata.Document)).Text
	after := l
	after.Site = next.Text
	current := RoutesOf(l).String()
	losesRoutes := r.Routes != "" && current != r.Routes && current != RoutesOf(after).String()
	if losesRoutes {
		return &OtherRoutesError{current}
	}
	return CheckAccessFiles(l, next, r.Effect().Unset)
}

// maxChanges limits the length of a Derivation, since every gateway must verify the signature of each change.
const maxChanges = 100

// Derive applies the request to the document from, which may be nil, and returns the result. site is the
// site's ID.
func (r *ChangeRequest) Derive(site string, from *configdata.Document) (*configdata.Document, error) {
	v := new(configdata.Derivation)
	switch {
	case from == nil || r.Replacement != nil:
	case from.Derived != nil:
		v.Base = from.Derived.Base
		v.Changes = slices.Clone(from.Derived.Changes)
	default:
		v.Base = from.WithoutContent()
	}
	v.Changes = append(v.Changes, r.Change)
	draft, err := replay(v)
	if err != nil {
		return nil, err
	}
	d, err := draft.Document(site, r.Revision, r.Timeout)
	d.Derived = v
	d.Complete(&configdata.Document{Files: r.Files})
	return d, err
}

// replay applies the changes in v to its base.
func replay(v *configdata.Derivation) (d *Draft, err error) {
	if len(v.Changes) > maxChanges {
		return nil, fmt.Errorf("the site accepts at most %d incremental changes in a row: send the whole site config with `cistern config apply`", maxChanges)
	}
	d = newDraft()
	if v.Base != nil {
		d, err = Edit(v.Base)
	}
	for _, c := range v.Changes {
		if c.Replacement != nil && err == nil {
			d, err = Edit(c.Replacement)
		}
		for i := 0; i < len(c.Steps) && err == nil; i++ {
			err = d.apply(c.Steps[i])
		}
	}
	return d, err
}

// verifyDerivation returns an error unless d is the result of v and every part of v is signed by an operator.
func verifyDerivation(v *configdata.Derivation, d *configdata.Document, operators operator.PublicKeys) error {
	var revision int64
	if b := v.Base; b != nil {
		validBase := b.Derived == nil && b.Committed && b.Site == d.Site
		if !validBase || Verify(b, operators) != nil {
			return operator.ErrSignature
		}
		revision = b.Revision
	}
	draft, err := replay(v)
	if err != nil || len(v.Changes) == 0 {
		return operator.ErrSignature
	}
	if last := v.Last(); d.Revision != last.Revision || d.Timeout != last.Timeout {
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

// hasSameValues is like HasSameContent but ignores formatting, which may differ between versions.
func hasSameValues(a, b *configdata.Document) bool {
	x, errX := Edit(a)
	y, errY := Edit(b)
	if errX != nil || errY != nil {
		return false
	}
	return reflect.DeepEqual(x.values, y.values) && maps.EqualFunc(a.Files, b.Files, configdata.IsSameFile)
}

// Verify returns an error if d is not signed by one of the operators. Without operators, every document is valid.
func Verify(d *configdata.Document, operators operator.PublicKeys) error {
	if len(operators) == 0 {
		return nil
	}
	if d.Derived != nil {
		return verifyDerivation(d.Derived, d, operators)
	}
	return d.VerifySignature(operators)
}
