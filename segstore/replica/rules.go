package replica

// Rules are bits that switch off rules of the protocol. Each one brings back a fault that a
// replicated log once had. Tests show that the simulator finds it.
type Rules uint32

const (
	WithoutEpochTruncation  Rules = 1 << iota // truncate to the own high watermark (before KIP-101)
	WithoutEpochWalk                          // compare epochs only once (before KIP-279)
	WithoutEpochCheck                         // accept requests and answers of any epoch (before KIP-320)
	WithoutUnion                              // count only the old ISR until the answer comes (before KIP-497)
	WithoutIncarnation                        // ignore that a gateway has restarted (before KIP-380, KIP-903)
	WithoutEpochStart                         // join the ISR at the high watermark alone (Kip320.tla)
	WithoutMinISRWatermark                    // the high watermark moves with too few in sync (before KIP-966)
	WithoutTruncateFirst                      // the high watermark moves before the cut (KAFKA-14704)
	WithoutRestartTogether                    // log start moves, the high watermark stays (KAFKA-9491)
	WithoutSyncedEnd                          // count records that are written but not synced
	WithoutPositionCheck                      // accept an answer to an older request
	WithoutTruncationCheck                    // make late truncations, and count a sync from before
	WithoutProducerCheck                      // append duplicates
	WithoutProducerRollback                   // remember batches that were cut off
	WithoutSuccession                         // a leader that lost its log's end, or can't read it, does not resign
	WithoutSuccessors                         // a leader that is cut off removes all followers from the ISR, so that none can replace it
	WithoutAssertions                         // broken invariants do not stop the partition: the simulator has to find them
)

func (p *Partition) without(r Rules) bool { return p.opt.Without&r != 0 }
