package rolling

import (
	"fmt"
	"strings"

	"cistern/gossip/base/human"
)

// Reason says why the upgrade of a gateway failed.
type Reason int

const (
	VersionUnknown         Reason = iota + 1 // a live gateway did not respond during planning; nothing was changed
	WrongArchitecture                        // the package is for another architecture
	OtherUpgradeInProgress                   // the gateway is still checking the health of another version
	UploadFailed                             // the gateway did not receive or accept the package
	EvacuationFailed                         // the gateway could not hand over its partitions; the package was not installed
	InstallFailed                            // the request to install the package failed
	RolledBack                               // the new version failed its health check
	TimedOut                                 // the gateway reported no result in time
	Interrupted                              // the context was canceled; the gateway commits or rolls back automatically
)

// Error is the failure of one gateway's upgrade.
type Error struct {
	Reason  Reason
	Version string // for UploadFailed: the version that the gateway still runs
	Err     error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// StoppedError reports how far the upgrade of a site got before it failed.
type StoppedError struct {
	At                  string   // the gateway that failed
	Upgraded, Remaining []string // the gateways before and after it
	Err                 error
}

func (e *StoppedError) Error() string {
	summary := "the rollout stopped at " + e.At
	if len(e.Upgraded) > 0 {
		summary += "; upgraded: " + strings.Join(e.Upgraded, ", ")
	}
	if len(e.Remaining) > 0 {
		summary += "; not upgraded: " + strings.Join(e.Remaining, ", ")
	}
	return e.Err.Error() + "\n" + summary
}

func (e *StoppedError) Unwrap() error { return e.Err }

// EvacuationError reports that an evacuated gateway still leads partitions.
type EvacuationError struct {
	Gateway     string
	Leads       int  // the number of partitions
	Interrupted bool // the context was canceled before the timeout
}

func (e *EvacuationError) Error() string {
	text := fmt.Sprintf("%s still leads %s", e.Gateway, human.Plural(e.Leads, "partition"))
	if e.Interrupted {
		return text
	}
	return text + " without another replica in sync"
}
