package api

import (
	"slices"
	"time"
)

// Doubt is a reason why records that a site has acknowledged may be neither upstream nor in its backlog. The warnings
// about lost records, the health summary, "complete up to" and `cistern verify` all follow from the list of doubts, so
// they agree. A doubt lasts until it is resolved, or an operator dismisses it.
type Doubt struct {
	Cause   DoubtCause `json:"cause"`
	Certain bool       `json:"certain,omitempty"` // the records are proven to be lost
	Records int64      `json:"records,omitempty"` // a lower bound if Certain, and an upper bound otherwise; 0 if unknown

	// The range, as far as it is known.
	Gateway string    `json:"gateway,omitempty"` // whose disk it concerns; "" for the reporting gateway's own, or none
	Stream  string    `json:"stream,omitempty"`  // a stream such as "mqtt", or a partition such as "mqtt/0"
	From    int64     `json:"from,omitempty"`    // the first offset
	To      int64     `json:"to,omitempty"`      // the offset after the last one; 0 if unknown
	Since   time.Time `json:"since,omitzero"`    // no earlier record is concerned; zero if any may be

	Detail string `json:"detail"` // whole sentences, which name no device and no MQTT topic
}

// DoubtCause is the cause of a Doubt. A later version may add causes.
type DoubtCause string

// Values of DoubtCause. The first six are those of metadata.LossCause.
const (
	DoubtDamaged         DoubtCause = "damaged"          // a disk can't read them, and no other replica has them
	DoubtDropped         DoubtCause = "dropped"          // a size or age limit deleted them before they were drained
	DoubtUncleanElection DoubtCause = "unclean_election" // a replica that may lack them was elected
	DoubtReplaced        DoubtCause = "replaced"         // the site has continued without a disk that had their only copy
	DoubtRecovered       DoubtCause = "recovered"        // a standby was promoted, or the site recovered without a majority
	DoubtRolledBack      DoubtCause = "rolled_back"      // disks were restored from older images
	DoubtNoReplica       DoubtCause = "no_replica"       // no disk in the site is known to have all of a partition
	DoubtDiskMissing     DoubtCause = "disk_missing"     // a gateway is silent, and another disk reports under its name
	DoubtClusterReplaced DoubtCause = "cluster_replaced" // they went to a Kafka cluster that another one has replaced
	DoubtClusterSwitched DoubtCause = "cluster_switched" // the same, but an operator has changed the brokers
	DoubtDeadLetters     DoubtCause = "dead_letters"     // the upstream has rejected them
	DoubtRejected        DoubtCause = "rejected"         // the site has rejected them, and keeps them
	DoubtStarting        DoubtCause = "starting"         // the gateway has yet to learn of its site's doubts
	DoubtUnspecified     DoubtCause = "unspecified"      // a loss in the report of a version that lists no doubts
)

// doubtCodes has the causes whose warning is neither RecordsLost nor RecordsMaybeLost.
var doubtCodes = map[DoubtCause]Code{
	DoubtNoReplica:       PartitionLeaderless,
	DoubtDiskMissing:     DiskMissing,
	DoubtClusterSwitched: ClusterSwitched,
	DoubtDeadLetters:     DeadLettersQueued,
	DoubtRejected:        RequestsRejected,
	DoubtStarting:        "",
}

// Code returns the warning that says what to do about d, or "" if there is nothing to do.
func (d *Doubt) Code() Code {
	if code, ok := doubtCodes[d.Cause]; ok {
		return code
	}
	if d.Certain {
		return RecordsLost
	}
	return RecordsMaybeLost
}

// isLoss reports whether the records are lost, or may be. Otherwise they are known to be somewhere, if they exist.
func (d *Doubt) isLoss() bool {
	return slices.Contains([]Code{RecordsLost, RecordsMaybeLost, PartitionLeaderless, DiskMissing}, d.Code())
}

// HasDoubt reports whether any of the doubts has this cause.
func HasDoubt(all []Doubt, cause DoubtCause) bool {
	return slices.ContainsFunc(all, func(d Doubt) bool { return d.Cause == cause })
}

// CountLosses returns Durability.Lost and Durability.MaybeLost for the doubts of one gateway.
func CountLosses(all []Doubt) (lost int64, maybeLost Bound) {
	type disk struct {
		cause   DoubtCause
		gateway string
	}
	perDisk := map[disk]int64{}
	perCause := map[DoubtCause]int64{}
	for i := range all {
		switch d := &all[i]; {
		case d.Certain: // replicas lose and drop the same records, so the disk that has lost the most counts
			perDisk[disk{d.Cause, d.Gateway}] += d.Records
			perCause[d.Cause] = max(perCause[d.Cause], perDisk[disk{d.Cause, d.Gateway}])
		case d.isLoss():
			maybeLost.Add(d.Records)
		}
	}
	for _, records := range perCause {
		lost += records
	}
	return lost, maybeLost
}
