package configpush

// Reason describes the state in which a failed change left the site.
type Reason int

const (
	NotProposed     Reason = iota + 1 // the gateway rejected the proposal or did not receive it; nothing was changed
	MaybeProposed                     // the proposal got no response, so the rollout may have begun
	RolledBack                        // the rollout was canceled, and the gateways return to the previous config
	RollbackPending                   // the cancellation failed; the gateways roll back automatically after Options.Timeout
	MaybeCommitted                    // the commit got no response, and the cancellation failed
)

// Error is the failure of a change.
type Error struct {
	Reason Reason
	Err    error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }
