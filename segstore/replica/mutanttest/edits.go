package mutanttest

// edit adds a switch to a method of replica.Partition.
type edit struct {
	rules  Rules
	method string
	// target is an expression, a statement or a case label that occurs exactly once in the method, or atStart.
	// Parentheses and white space are ignored.
	target string
	// replacement is Go code in which $old stands for the target, and $off is true if one of the rules is disabled.
	replacement string
}

const atStart = ""

// Common replacements.
const (
	isFalse   = "(!$off && ($old))"
	isTrue    = "($off || ($old))"
	isSkipped = "if !$off { $old }"

	countsTruncation = "$old && func() bool { p.truncations++; return true }()"
)

// edits are applied in this order.
var edits = []edit{
	// The first two mutants need the number of truncations and resets in this epoch.
	{0, "setTruncation", "s.Err == nil", countsTruncation},
	{0, "setReset", "s.Err == nil", countsTruncation},

	{WithoutEpochTruncation, "Fetched", "case outOfRange:", "case $off && p.truncations == 0 && p.hw < request.Offset: p.setTruncation(&s, p.hw); $old"},
	{WithoutEpochTruncation, "NextFetch", "return p.state.Leader, req, true", "if $off { req.LastEpoch = -1 }; $old"},
	{WithoutEpochTruncation | WithoutEpochWalk, "isCurrent", "request.LastEpoch == p.log.LastEpoch()", isTrue},
	{WithoutEpochWalk, "NextFetch", "return p.state.Leader, req, true", "if $off && p.truncations > 0 { req.LastEpoch = -1 }; $old"},
	{WithoutEpochWalk, "truncateDiverging", atStart, "if $off { p.setTruncation(s, min(resp.Diverging.EndOffset, s.request.Offset)); return }"},

	{WithoutEpochCheck, "validateFetch", "req.LeaderEpoch < p.epoch", isFalse},
	{WithoutEpochCheck, "validateFetch", "req.LeaderEpoch > p.epoch", isFalse},
	{WithoutEpochCheck, "Fetched", "resp.LeaderEpoch != p.epoch", isFalse},
	{WithoutEpochCheck, "isCurrent", "request.LeaderEpoch != p.epoch", isFalse},
	{WithoutEpochCheck, "AdmitFetched", "leaderEpoch != p.epoch", isFalse},
	{WithoutEpochCheck, "AdmitFetched", "h.LeaderEpoch > leaderEpoch", isFalse},

	{WithoutIncarnation, "nextRole", "p.incarnations[p.opt.Self] != p.incarnation", isFalse},
	{WithoutIncarnation, "updateFollowers", "f.incarnation != p.incarnations[n]", isFalse},
	{WithoutIncarnation, "validateFetch", "incarnation != p.incarnations[node]", isFalse},

	{WithoutUnion, "maximalISR", "p.alter.request == nil", isTrue},
	{WithoutEpochStart, "mayJoin", "from := max(p.hw, p.epochStart)", "$old; if $off { from = p.hw }"},
	{WithoutMinISRWatermark, "advanceHighWatermark", "p.minInsync", "func() int { if $off { return 0 }; return $old }()"},
	{WithoutTruncateFirst, "Fetched", "p.truncateDiverging(&s, resp)", "$old; if $off { p.hw = max(p.hw, min(resp.HighWatermark, p.syncedEnd())) }"},
	{WithoutAtomicReset, "settleTruncation", "p.hw = end", isSkipped},

	{WithoutSyncedEnd, "syncedEnd", atStart, "if $off { return p.log.UnsyncedOffset() }"},
	{WithoutSyncedEnd, "NextFetch", "end := p.log.EndOffset()", "$old; if $off { end = p.log.UnsyncedOffset() }"},

	{WithoutPositionCheck, "isCurrent", "sameEnd && !p.truncating", isTrue},
	{WithoutTruncationCheck, "syncedEnd", "p.truncating", isFalse},
	{WithoutTruncationCheck, "AdmitTruncation", "p.role != RoleFollower || !p.isCurrent(s.request)", isFalse},

	{WithoutProducerCheck, "Admit", "err = cmp.Or(checkBase(h, base), p.producers.checkSequence(h))", isSkipped},
	{WithoutProducerRollback, "rollback", atStart, "if $off { return }"},
	{WithoutSettleOnce, "TruncationSynced", "p.settleTruncation(end)", "$old; if $off { p.rollback(end) }"},

	{WithoutSuccession, "isLagging", "p.recovering", isFalse},
	{WithoutSuccession, "isAwaitingFollowers", "p.recovering", isFalse},
	{WithoutSuccession, "followerIsAhead", "p.recovering", isFalse},
	{WithoutSuccession, "isBlockedOnRead", atStart, "if $off { return false }"},
	{WithoutSuccessors, "shouldKeepSuccessors", atStart, "if $off { return false }"},

	{WithoutAssertions, "markBroken", atStart, "if $off { return }"},
	{WithoutAssertions, "assertReplicated", "synced < p.minInsync", isFalse},
	{WithoutAssertions, "checkTruncation", atStart, "if $off { p.hw = min(p.hw, max(to, p.log.StartOffset())); return nil }"},
}
