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
		{New: kafka.Factory(kmsg.NewPtrJoinGroupRequest), Versions: kafka.VersionRange{Min: 0, Max: 7}, MaxBytes: 2 * MaxMetadataBytes, MaxElements: maxProtocols},
		{New: kafka.Factory(kmsg.NewPtrSyncGroupRequest), Versions: kafka.VersionRange{Min: 0, Max: 5}, MaxBytes: maxRequestBytes, MaxElements: MaxMembers},
		{New: kafka.Factory(kmsg.NewPtrHeartbeatRequest), Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kafka.Factory(kmsg.NewPtrLeaveGroupRequest), Versions: kafka.VersionRange{Min: 0, Max: 4}, MaxElements: MaxMembers},
		{New: kafka.Factory(kmsg.NewPtrOffsetCommitRequest), Versions: kafka.VersionRange{Min: 0, Max: 8}, MaxBytes: maxRequestBytes, MaxElements: 2 * MaxPartitions},
		{New: kafka.Factory(kmsg.NewPtrOffsetFetchRequest), Versions: kafka.VersionRange{Min: 0, Max: 7}, MaxElements: 2 * MaxPartitions},
		{New: kafka.Factory(kmsg.NewPtrOffsetDeleteRequest), Versions: kafka.VersionRange{Min: 0, Max: 0}, MaxElements: 2 * MaxPartitions},
		{New: kafka.Factory(kmsg.NewPtrDescribeGroupsRequest), Versions: kafka.VersionRange{Min: 0, Max: 5}, MaxElements: MaxGroups},
		{New: kafka.Factory(kmsg.NewPtrListGroupsRequest), Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kafka.Factory(kmsg.NewPtrDeleteGroupsRequest), Versions: kafka.VersionRange{Min: 0, Max: 2}, MaxElements: MaxGroups},
	}
}
