// Package fault classifies errors by what the caller should do next. The admin API sends an error's [Code] along
// with its text, so errors.Is(err, fault.Unavailable) also works for an error from another gateway.
//
// Every code but [OutcomeUnknown] promises that nothing was changed. A function that fails after its first change
// must therefore wrap the error in OutcomeUnknown. When in doubt, give an error no code: the admin API then
// assumes the worst.
package fault

import (
	"errors"
	"fmt"
)

// Code is the class of an error. docs/reference/admin-api.md explains each one.
type Code string

// The values are part of the admin API, and never change.
const (
	Invalid          Code = "invalid"            // the request is wrong in itself
	NotFound         Code = "not_found"          // it names something that does not exist
	MethodNotAllowed Code = "method_not_allowed" // the path needs another HTTP method
	Unauthenticated  Code = "unauthenticated"    // the credentials are missing or wrong
	Forbidden        Code = "forbidden"          // the client lacks a permission
	Conflict         Code = "conflict"           // the present state does not allow it
	NoSite           Code = "no_site"            // the gateway is standalone
	NoUplink         Code = "no_uplink"          // the gateway has no uplink
	Throttled        Code = "throttled"          // the client has sent too many wrong passwords
	Unavailable      Code = "unavailable"        // the same request may succeed later
	Internal         Code = "internal"           // a read has failed for another reason
	OutcomeUnknown   Code = "outcome_unknown"    // all, part or none of the change may take effect
)

// Error makes a code a target for errors.Is.
func (c Code) Error() string { return string(c) }

// Errorf is like fmt.Errorf followed by [Code.Wrap].
func (c Code) Errorf(format string, args ...any) error { return c.Wrap(fmt.Errorf(format, args...)) }

// Wrap returns err with the code c, which replaces any code that it had. The text stays the same. If err is nil,
// so is the result.
func (c Code) Wrap(err error) error {
	if err == nil {
		return nil
	}
	return &coded{err, c}
}

// CodeOf returns the first code in err's tree, or "" if there is none.
func CodeOf(err error) Code {
	code, _ := errors.AsType[Code](err)
	return code
}

// coded has Is and As instead of Unwrap, which would expose the code that it replaces.
type coded struct {
	error
	code Code
}

func (c *coded) Is(target error) bool {
	if code, ok := target.(Code); ok {
		return code == c.code
	}
	return errors.Is(c.error, target)
}

func (c *coded) As(target any) bool { return errors.As(c.code, target) || errors.As(c.error, target) }

// Hinted is an error with advice for the operator, which a command prints on a line of its own. The admin API does
// not send the hint.
type Hinted struct {
	error
	Hint string
}

func (h *Hinted) Unwrap() error { return h.error }

// WithHint returns err, which must not be nil, as a [*Hinted].
func WithHint(err error, hint string) error { return &Hinted{err, hint} }
