package group

import "github.com/twmb/franz-go/pkg/kmsg"

// Rejection builds a response to req with code in every error field that the request's version has. With code
// 0, it returns a successful response without results.
func Rejection(req kmsg.Request, code int16) kmsg.Response {
	resp := req.ResponseKind()
	switch resp := resp.(type) {
	case *kmsg.JoinGroupResponse:
		r := req.(*kmsg.JoinGroupRequest)
		resp.ErrorCode = code
		resp.Generation = -1
		resp.MemberID = r.MemberID
		resp.Protocol = new(string)
	case *kmsg.SyncGroupResponse:
		resp.ErrorCode = code
	case *kmsg.HeartbeatResponse:
		resp.ErrorCode = code
	case *kmsg.LeaveGroupResponse:
		resp.ErrorCode = code
	case *kmsg.OffsetCommitResponse:
		rejectCommit(req.(*kmsg.OffsetCommitRequest), resp, code)
	case *kmsg.OffsetFetchResponse:
		rejectFetch(req.(*kmsg.OffsetFetchRequest), resp, code)
	case *kmsg.OffsetDeleteResponse:
		resp.ErrorCode = code
	case *kmsg.ListGroupsResponse:
		resp.ErrorCode = code
	case *kmsg.DescribeGroupsResponse:
		for _, name := range req.(*kmsg.DescribeGroupsRequest).Groups {
			x := kmsg.NewDescribeGroupsResponseGroup()
			x.Group = name
			x.ErrorCode = code
			resp.Groups = append(resp.Groups, x)
		}
	case *kmsg.DeleteGroupsResponse:
		for _, name := range req.(*kmsg.DeleteGroupsRequest).Groups {
			resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: code})
		}
	}
	return resp
}

func rejectCommit(req *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse, code int16) {
	for _, t := range req.Topics {
		x := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			x.Partitions = append(x.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		resp.Topics = append(resp.Topics, x)
	}
}

// rejectFetch also sets the code on each partition, because versions 0 and 1 have no top-level error code.
func rejectFetch(req *kmsg.OffsetFetchRequest, resp *kmsg.OffsetFetchResponse, code int16) {
	resp.ErrorCode = code
	for _, t := range req.Topics {
		x := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			y := offsetFetchEntry(p, nil)
			y.ErrorCode = code
			x.Partitions = append(x.Partitions, y)
		}
		resp.Topics = append(resp.Topics, x)
	}
}
