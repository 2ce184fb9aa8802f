package status

// Codes of the warnings that a summary names, by their effect on messages.
var (
	// UnsafeCodes: messages are not confirmed, or confirmed ones were lost or are not on flash.
	UnsafeCodes = []Code{
		StoreLatched, DiskFullRefusing, MessagesUnconfirmed, GatewayRemoved, RecordsGivenUp,
		RecordsLost, RecordsDropped, AssertionFailed, DataInMemory, DataInContainer,
	}
	// DelayCodes: records can't be drained now.
	DelayCodes = []Code{
		SiteNoQuorum, DrainStopped, PartitionLeaderless, MendingWaits, RecordsParked, RecordsStranded,
		UplinkDown, BudgetSpent, ScheduleClosed, DrainPaused,
	}
	// IntakeCodes: messages don't reach the gateway.
	IntakeCodes = []Code{CertificateUnusable, SourceDown, BridgeLoop, DevicesRefused, DevicesLimited, ClientIDShared}
)
