package operations

import (
	"os"
	"slices"
	"strings"

	"cistern/cross/rig"
)

// knownFault is a kind of fault that gateways still have. It does not fail the test, unless
// CISTERN_OPERATIONS_STRICT is set.
type knownFault struct {
	kind   string
	after  []string // names of operations: one of them must have been performed
	reason string
}

// siteSteps are the operations that change the site of a gateway or a card.
var siteSteps = []string{"form-site", "join-site", "leave-site", "forget-site", "delete-raft"}

var knownFaults = []knownFault{
	{rig.Duplicated, siteSteps, "undrained records may get other producer ids if their site is formed again, or if a card with parked records is copied. So the centre does not recognise duplicates"},
	{rig.Disordered, siteSteps, "a device's records may arrive after newer ones if several gateways have changed their sites"},
	{rig.Disordered, []string{"delete-topic"}, "a Produce request names its topic, so a running gateway may send new records to one that was created again, before it sends the old ones again"},
}

// knownReasons returns the reasons if all faults of the outcome are known, else "".
func (o *outcome) knownReasons() string {
	if o.err == nil || os.Getenv("CISTERN_OPERATIONS_STRICT") != "" {
		return ""
	}
	var reasons []string
	for _, kind := range o.kinds {
		i := slices.IndexFunc(knownFaults, func(k knownFault) bool { return k.kind == kind && o.hasPerformed(k.after) })
		if i < 0 {
			return ""
		}
		reasons = append(reasons, knownFaults[i].reason)
	}
	return strings.Join(reasons, "; ")
}

// hasPerformed reports whether one of these operations was performed.
func (o *outcome) hasPerformed(names []string) bool {
	return slices.ContainsFunc(o.steps, func(s step) bool { return slices.Contains(names, s[0]) })
}
