// Package lease ensures that only one gateway at a time sends the old records of a flow.
//
// The gateways share an [Entry], stored upstream, that names the lease holder. They can read and write it,
// but there is no compare-and-swap. The lease therefore relies on timing, like Fischer's mutual exclusion
// algorithm:
//
//	gateway A:  read "free" ─ write "A" ─ SettleTime ─ read "A" ─ renew ─ send ─ renew ─ send ─ write "free"
//	gateway B:  read "A" ─ read "A" ─ ... until the entry is free, or has not changed for TakeoverTime
//
// The durations are chosen as follows:
//
//   - The holder renews the entry every RenewInterval. It may send until HoldTime after the start of its last
//     successful renewal.
//   - A request arrives within ArriveTime. So an entry that has not changed for HoldTime plus ArriveTime has
//     no holder, and the previous holder has no request in flight. TakeoverTime is longer than that, to give a
//     gateway that has just written its name time to renew.
//   - Every gateway that reads "free" writes its own name, and the last write wins. If a gateway's read and
//     write together took at most WriteTime, it reads the entry again after SettleTime, by which time the
//     others have written too. A slower write may have overwritten the name of a holder, which then either
//     writes its name again within HoldTime plus ArriveTime, or has stopped sending.
//   - SettleTime is longer than RenewInterval, so a holder keeps its lease even if its entry is deleted or a
//     long-delayed "free" arrives.
//   - A holder that could not release its entry, usually because of an outage, later treats it as free. Its last
//     renewal arrived before anyone could take over, so the entry would show if someone had. It then marks the entry as
//     resumable, and skips SettleTime after further outages. In exchange, a gateway that takes over such an entry
//     waits as it would after a slow write.
//   - A gateway stores its name on disk, so that it recognizes its entry after a restart too.
//
// Gateways only measure durations, so their clocks do not have to agree.
//
// One case is not covered: a process that is suspended between checking its lease and writing to the
// connection sends too late when it resumes. Only the upstream's sequence number check prevents duplicates in
// that case.
package lease
