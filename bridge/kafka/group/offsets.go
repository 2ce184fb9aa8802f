package group

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/segstore/table"
)

const offsetPrefix = "offset/"

// groupOffsets returns the key prefix for a group's offsets. It includes the length of the name, so that a
// name containing a slash can't collide with another group's keys.
func groupOffsets(group string) string {
	return fmt.Sprintf("%s%d/%s/", offsetPrefix, len(group), group)
}

func offsetKey(group, topic string, partition int32) string {
	return groupOffsets(group) + topic + "/" + strconv.Itoa(int(partition))
}

func parseOffsetKey(key string) (group, topic string, partition int32, ok bool) {
	rest, hasPrefix := strings.CutPrefix(key, offsetPrefix)
	digits, rest, _ := strings.Cut(rest, "/")
	n, err := strconv.Atoi(digits)
	validLength := err == nil && 0 <= n && n < len(rest)
	if !hasPrefix || !validLength {
		return "", "", 0, false
	}
	group = rest[:n]
	rest = rest[n+1:]
	slash := strings.LastIndexByte(rest, '/')
	if slash < 0 {
		return "", "", 0, false
	}
	p, err := strconv.ParseInt(rest[slash+1:], 10, 32)
	return group, rest[:slash], int32(p), err == nil
}

// A stored offset consists of its age, the offset itself, the leader epoch and the client's metadata. The age
// is the sequence number of the write, and shows which group committed least recently. A timestamp would not
// work, because not every gateway knows the time.
const (
	ageBytes          = 8
	offsetHeaderBytes = ageBytes + 8 + 4
)

func offsetValue(offset int64, leaderEpoch int32, metadata string) []byte {
	b := make([]byte, ageBytes, offsetHeaderBytes+len(metadata))
	b = binary.BigEndian.AppendUint64(b, uint64(offset))
	b = binary.BigEndian.AppendUint32(b, uint32(leaderEpoch))
	return append(b, metadata...)
}

func parseOffsetValue(b []byte) (offset int64, leaderEpoch int32, metadata string) {
	return int64(binary.BigEndian.Uint64(b[ageBytes:])), int32(binary.BigEndian.Uint32(b[ageBytes+8:])), string(b[offsetHeaderBytes:])
}

func offsetAge(value []byte) uint64   { return binary.BigEndian.Uint64(value) }
func setAge(value []byte, age uint64) { binary.BigEndian.PutUint64(value, age) }

func (c *Coordinator) commit(from Client, r *kmsg.OffsetCommitRequest, reply func(kmsg.Response)) {
	if code := c.checkCommit(r); code != 0 {
		reply(Rejection(r, code))
		return
	}
	resp := Rejection(r, 0).(*kmsg.OffsetCommitResponse)
	var changes []table.Change
	for i, t := range r.Topics {
		for j, p := range t.Partitions {
			var metadata string
			if p.Metadata != nil {
				metadata = *p.Metadata
			}
			switch {
			case len(t.Topic) > MaxTopicBytes:
				resp.Topics[i].Partitions[j].ErrorCode = kerr.InvalidTopicException.Code
			case len(metadata) > MaxOffsetMetadataBytes:
				resp.Topics[i].Partitions[j].ErrorCode = kerr.OffsetMetadataTooLarge.Code
			default:
				changes = append(changes, table.Change{Key: offsetKey(r.Group, t.Topic, p.Partition), Value: offsetValue(p.Offset, p.LeaderEpoch, metadata)})
			}
		}
	}
	o := c.ownerOf(r.Group)
	if g := c.groups[r.Group]; g == nil && !from.MayChangeAll { // an operator may set offsets before a consumer first starts
		o = c.claim(from, r.Group)
	}
	if len(changes) > 0 {
		changes = append(changes, o.change(r.Group))
	}
	c.enqueue(o, changes, func(code int16) {
		if code != 0 {
			reply(Rejection(r, code))
			return
		}
		reply(resp)
	})
}

// checkCommit returns an error code unless the sender may commit. Members of the current generation may, and
// so may any client if the group has no members.
func (c *Coordinator) checkCommit(r *kmsg.OffsetCommitRequest) int16 {
	g := c.groups[r.Group]
	switch {
	case r.Group == "" || len(groupName(r.Group)) > MaxNameBytes:
		return kerr.InvalidGroupID.Code
	case g == nil || len(g.members) == 0:
		if r.Generation >= 0 {
			return kerr.IllegalGeneration.Code
		}
		return 0
	}
	return g.touch(r.MemberID, r.InstanceID, r.Generation, completingRebalance)
}

// fetchAfterCommits responds with a group's offsets once all earlier commits have been written. The size of
// the response counts toward the queue limit.
func (c *Coordinator) fetchAfterCommits(from Client, r *kmsg.OffsetFetchRequest, reply func(kmsg.Response)) {
	w := &write{principal: cmp.Or(c.ownerOf(r.Group).Principal, from.Principal), size: writeOverhead, done: func(code int16) {
		if code != 0 {
			reply(Rejection(r, code))
			return
		}
		reply(c.fetch(r))
	}}
	for _, value := range c.table.Range(groupOffsets(r.Group)) {
		w.size += len(value)
	}
	c.enqueueWrite(w)
}

func (c *Coordinator) fetch(r *kmsg.OffsetFetchRequest) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.OffsetFetchResponse)
	if r.Topics == nil {
		c.fetchAll(r.Group, resp)
		return resp
	}
	seen := map[string]bool{} // see Distinct
	for _, t := range r.Topics {
		x := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			key := offsetKey(r.Group, t.Topic, p)
			value, committed := c.table.Get(key)
			if !seen[key] {
				x.Partitions = append(x.Partitions, offsetFetchEntry(p, value))
			}
			if committed {
				seen[key] = true
			}
		}
		resp.Topics = append(resp.Topics, x)
	}
	return resp
}

// fetchAll adds all offsets of a group to a response.
func (c *Coordinator) fetchAll(group string, resp *kmsg.OffsetFetchResponse) {
	for key, value := range c.table.Range(groupOffsets(group)) {
		_, topic, partition, ok := parseOffsetKey(key)
		if !ok {
			continue
		}
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != topic {
			resp.Topics = append(resp.Topics, kmsg.OffsetFetchResponseTopic{Topic: topic})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, offsetFetchEntry(partition, value))
	}
}

// offsetFetchEntry builds the OffsetFetch entry for a stored offset. The offset is -1 if value is empty.
func offsetFetchEntry(partition int32, value []byte) kmsg.OffsetFetchResponseTopicPartition {
	p := kmsg.NewOffsetFetchResponseTopicPartition()
	p.Partition = partition
	p.Offset = -1
	p.LeaderEpoch = -1
	p.Metadata = new(string)
	if len(value) > 0 {
		p.Offset, p.LeaderEpoch, *p.Metadata = parseOffsetValue(value)
	}
	return p
}

func (c *Coordinator) hasOffsets(group string) bool {
	for range c.table.Range(groupOffsets(group)) {
		return true
	}
	return false
}

func (c *Coordinator) deleteOffsets(from Client, r *kmsg.OffsetDeleteRequest, reply func(kmsg.Response)) {
	g := c.groups[r.Group]
	hasMembers := g != nil && len(g.members) > 0
	switch {
	case hasMembers && g.protocolType != consumerProtocol:
		reply(Rejection(r, kerr.NonEmptyGroup.Code))
		return
	case !hasMembers && !c.hasOffsets(r.Group):
		reply(Rejection(r, kerr.GroupIDNotFound.Code))
		return
	}
	resp := r.ResponseKind().(*kmsg.OffsetDeleteResponse)
	var changes []table.Change
	for _, t := range r.Topics {
		x := kmsg.OffsetDeleteResponseTopic{Topic: t.Topic}
		subscribed := hasMembers && g.subscribes(t.Topic)
		for _, p := range t.Partitions {
			y := kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition}
			switch {
			case len(t.Topic) > MaxTopicBytes:
				y.ErrorCode = kerr.InvalidTopicException.Code
			case subscribed:
				y.ErrorCode = kerr.GroupSubscribedToTopic.Code
			default:
				changes = append(changes, table.Change{Key: offsetKey(r.Group, t.Topic, p.Partition)})
			}
			x.Partitions = append(x.Partitions, y)
		}
		resp.Topics = append(resp.Topics, x)
	}
	c.enqueue(cmp.Or(c.ownerOf(r.Group), owner{Principal: from.Principal}), changes, func(code int16) {
		resp.ErrorCode = code
		if code != 0 {
			resp.Topics = nil
		}
		reply(resp)
	})
}
