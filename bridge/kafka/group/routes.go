package group

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
)

// maxRequestBytes limits the size of requests that carry metadata or assignments.
const maxRequestBytes = 1 << 20

// Routes returns the routes for the requests that a Coordinator serves. The caller must set their Serve
// fields.
func Routes() []kafka.Route {
	return []kafka.Route{
		{New: kmsg.JoinGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 7}, MaxBytes: 2 * MaxMetadataBytes, MaxElements: maxProtocols},
		{New: kmsg.SyncGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 5}, MaxBytes: maxRequestBytes, MaxElements: MaxMembers},
		{New: kmsg.Heartbeat.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kmsg.LeaveGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}, MaxElements: MaxMembers},
		{New: kmsg.OffsetCommit.Request, Versions: kafka.VersionRange{Min: 0, Max: 8}, MaxBytes: maxRequestBytes, MaxElements: 2 * MaxPartitions},
		{New: kmsg.OffsetFetch.Request, Versions: kafka.VersionRange{Min: 0, Max: 7}, MaxElements: 2 * MaxPartitions},
		{New: kmsg.OffsetDelete.Request, Versions: kafka.VersionRange{Min: 0, Max: 0}, MaxElements: 2 * MaxPartitions},
		{New: kmsg.DescribeGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 5}, MaxElements: MaxGroups},
		{New: kmsg.ListGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kmsg.DeleteGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 2}, MaxElements: MaxGroups},
	}
}
