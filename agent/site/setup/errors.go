package setup

import "errors"

// Reason says why an operation failed.
type Reason int

const (
	// Reasons returned by Find, Init, Join and Restart.

	WrongFileName       Reason = iota + 1 // the local config is not named cistern.toml
	NotRoot                               // only root can change the package's gateway
	HasSite                               // the local config has a [site] already
	HasKeyFile                            // the config directory has a site key already
	OtherSite                             // the gateway has to leave its previous site first
	NameTaken                             // a running gateway of the site has that name
	InstallFailed                         // the new files are invalid or could not be written
	RolledBack                            // the gateway did not start, and runs with its previous files again
	RollbackFailed                        // the gateway did not start, not even with its previous files
	StartFailedAsMember                   // the gateway did not start, but has joined the site and so keeps the new files
	NoStatus                              // the restarted gateway does not respond as part of a site

	// Reasons returned by InspectStopped and PlanRecovery.

	NoStore         // the data directory cannot be inspected
	Running         // the gateway is running
	NotMember       // the gateway does not belong to a site
	UnknownSelf     // the site has no gateway with this one's name
	UnknownGateway  // the site has no gateway with one of the given names
	MajorityRemains // the remaining voters are a majority, so a recovery would create a second site
)

// Error is a failure with a known reason.
type Error struct {
	Reason  Reason
	Members []string // for UnknownSelf and UnknownGateway: the gateways of the site
	Err     error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

func errOtherSite(problem string) error {
	return &Error{Reason: OtherSite, Err: errors.New(problem + "; nothing was changed")}
}
