package mutanttest

// Rules is a bit set that disables safety rules of the protocol. Each bit reintroduces a bug that a
// replicated log has had in the past, so that tests can verify that the simulator detects it.
type Rules uint32

const (
	WithoutEpochTruncation  Rules = 1 << iota // truncate to the local high watermark (before KIP-101)
	WithoutEpochWalk                          // compare epochs only once (before KIP-279)
	WithoutEpochCheck                         // accept requests and responses from any epoch (before KIP-320)
	WithoutUnion                              // count only the old ISR while a change is pending (before KIP-497)
	WithoutIncarnation                        // ignore that a gateway has restarted (before KIP-380, KIP-903)
	WithoutEpochStart                         // join the ISR on reaching only the high watermark (Kip320.tla)
	WithoutMinISRWatermark                    // advance the high watermark with too few replicas in sync (before KIP-966)
	WithoutTruncateFirst                      // advance the high watermark before truncating (KAFKA-14704)
	WithoutAtomicReset                        // move the log start on a reset, but not the high watermark (KAFKA-9491)
	WithoutSyncedEnd                          // count records that are written but not synced
	WithoutPositionCheck                      // accept a response to an outdated request
	WithoutTruncationCheck                    // apply stale truncations, and trust a sync that started before a truncation
	WithoutProducerCheck                      // append duplicates
	WithoutProducerRollback                   // keep truncated batches in the producer table
	WithoutSettleOnce                         // roll the producer table back when a truncation is reported as synced, however late that is
	WithoutSuccession                         // keep leading after losing the log's tail or failing to read the log
	WithoutSuccessors                         // let an isolated leader remove all followers from the ISR, so that none can replace it
	WithoutAssertions                         // continue after an invariant is violated, leaving it to the simulator to notice
)
