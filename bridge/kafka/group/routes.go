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
		{New: kmsg.JoinGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 7}, BytesMax: 2 * MetadataBytesMax, ElementsMax: protocolsMax},
		{New: kmsg.SyncGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 5}, BytesMax: requestBytesMax, ElementsMax: MembersMax},
		{New: kmsg.Heartbeat.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kmsg.LeaveGroup.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}, ElementsMax: MembersMax},
		{New: kmsg.OffsetCommit.Request, Versions: kafka.VersionRange{Min: 0, Max: 8}, BytesMax: requestBytesMax, ElementsMax: 2 * PartitionsMax},
		{New: kmsg.OffsetFetch.Request, Versions: kafka.VersionRange{Min: 0, Max: 7}, ElementsMax: 2 * PartitionsMax},
		{New: kmsg.OffsetDelete.Request, Versions: kafka.VersionRange{Min: 0, Max: 0}, ElementsMax: 2 * PartitionsMax},
		{New: kmsg.DescribeGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 5}, ElementsMax: GroupsMax},
		{New: kmsg.ListGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 4}},
		{New: kmsg.DeleteGroups.Request, Versions: kafka.VersionRange{Min: 0, Max: 2}, ElementsMax: GroupsMax},
	}
}
