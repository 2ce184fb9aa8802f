package warn

import (
	"fmt"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

var doubtTexts = map[status.DoubtReason]string{
	drain.DoubtUnknown:   "sent again, since the gateway could not find out whether upstream had them",
	drain.DoubtOrphaned:  "the end of an orphaned log",
	drain.DoubtResent:    "sent again after newer ones, since upstream had lost them",
	drain.DoubtRecreated: "sent while the topic was deleted and recreated",
}

// checkPossibleDuplicates sets and clears the warning about records that may have been delivered twice or out of
// order.
func checkPossibleDuplicates(h *Health, d *api.Document) {
	var all []string
	for _, u := range d.PossibleDuplicates.Ranges {
		all = append(all, fmt.Sprintf("%s of %s/%d (offsets %d to %d: %s)",
			human.Plural(u.Records(), "record"), metadata.Origin(u.Stream), u.Partition, u.First, u.Last, doubtTexts[u.Doubt]))
	}
	if d.PossibleDuplicates.Unlisted > 0 {
		all = append(all, human.Plural(d.PossibleDuplicates.Unlisted, "earlier record"))
	}
	h.Update(api.PossibleDuplicates, len(all) > 0, "up to %s", human.Names(all))
}
