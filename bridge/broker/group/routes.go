package group

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
)

// requestBytesMax limits requests with metadata or assignments of members.
const requestBytesMax = 1 << 20

// Routes returns the requests that a Coordinator serves. Serve is not set.
func Routes() []kafka.Route {
	return []kafka.Route{
		{New: func() kmsg.Request { return kmsg.NewPtrJoinGroupRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 7},
			BytesMax: 2 * MetadataBytesMax, ElementsMax: protocolsMax},
		{New: func() kmsg.Request { return kmsg.NewPtrSyncGroupRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 5},
			BytesMax: requestBytesMax, ElementsMax: MembersMax},
		{New: func() kmsg.Request { return kmsg.NewPtrHeartbeatRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: func() kmsg.Request { return kmsg.NewPtrLeaveGroupRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 4},
			ElementsMax: MembersMax},
		{New: func() kmsg.Request { return kmsg.NewPtrOffsetCommitRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 8},
			BytesMax: requestBytesMax, ElementsMax: 2 * PartitionsMax},
		{New: func() kmsg.Request { return kmsg.NewPtrOffsetFetchRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 7},
			ElementsMax: 2 * PartitionsMax},
		{New: func() kmsg.Request { return kmsg.NewPtrOffsetDeleteRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 0},
			ElementsMax: 2 * PartitionsMax},
		{New: func() kmsg.Request { return kmsg.NewPtrDescribeGroupsRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 5},
			ElementsMax: GroupsMax},
		{New: func() kmsg.Request { return kmsg.NewPtrListGroupsRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: func() kmsg.Request { return kmsg.NewPtrDeleteGroupsRequest() }, Versions: kafka.VersionRange{Min: 0, Max: 2},
			ElementsMax: GroupsMax},
	}
}
