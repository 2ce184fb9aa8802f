package main

import (
	"encoding/binary"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/segstore/batch"
)

// stubBroker is a Kafka broker that acknowledges and discards every batch. Every topic exists and has one
// partition, whose start offset equals its end offset, as if retention had deleted all records.
type stubBroker struct {
	listener net.Listener
	host     string // advertised host
	port     int32

	mu       sync.Mutex
	received brokerStats
	ends     map[string]int64 // end offsets by topic
}

// brokerStats holds statistics on the batches that have arrived.
type brokerStats struct {
	Batches  int64
	Stored   int64 // total size of all batches in bytes
	Records  int64
	First    time.Time // arrival of the first batch
	Last     time.Time // arrival of the last batch
	FirstLen int64     // size of the first batch in bytes
	Fresh    []float64 // age on arrival, in seconds, of each batch that is not part of the backlog
}

// newStubBroker starts a broker on a loopback port.
func newStubBroker() (*stubBroker, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &stubBroker{listener: l, ends: map[string]int64{}}
	s.advertise(l.Addr().String())
	go func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			go s.serve(nc)
		}
	}()
	return s, nil
}

func (s *stubBroker) address() string { return s.listener.Addr().String() }

// advertise sets the broker address that is returned in Metadata responses.
func (s *stubBroker) advertise(address string) {
	host, port, _ := net.SplitHostPort(address)
	n, _ := strconv.Atoi(port)
	s.host, s.port = host, int32(n)
}

func (s *stubBroker) close() { s.listener.Close() }

// take returns the statistics since the previous call and resets them.
func (s *stubBroker) take() brokerStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	counts := s.received
	s.received = brokerStats{}
	return counts
}

func (s *stubBroker) serve(nc net.Conn) {
	defer nc.Close()
	var buf []byte
	for {
		var err error
		if buf, err = readFrame(nc, buf); err != nil {
			return
		}
		out := s.reply(buf)
		if _, err := nc.Write(out); err != nil || out == nil {
			return
		}
	}
}

// readFrame reads a request or response and returns it without its size prefix. It reuses buf.
func readFrame(r io.Reader, buf []byte) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint32(size[:]))
	buf = slices.Grow(buf[:0], n)[:n]
	_, err := io.ReadFull(r, buf)
	return buf, err
}

// reply decodes a request and returns the encoded response, or nil if the request is invalid.
func (s *stubBroker) reply(request []byte) []byte {
	key := int16(binary.BigEndian.Uint16(request))
	version := int16(binary.BigEndian.Uint16(request[2:]))
	req := kmsg.RequestForKey(key)
	if req == nil {
		return nil
	}
	req.SetVersion(version)
	body := request[10+max(0, int16(binary.BigEndian.Uint16(request[8:]))):]
	if req.IsFlexible() {
		body = body[1:]
	}
	if err := req.ReadFrom(body); err != nil {
		return nil
	}
	resp := s.respond(req)
	out := append(make([]byte, 4, 256), request[4:8]...)
	if resp.IsFlexible() && key != int16(kmsg.ApiVersions) {
		out = append(out, 0)
	}
	out = resp.AppendTo(out)
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	return out
}

func (s *stubBroker) respond(req kmsg.Request) kmsg.Response {
	resp := req.ResponseKind()
	switch resp := resp.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range map[int16]int16{0: 9, 1: 12, 2: 6, 3: 9, 18: 3, 22: 4, 32: 4} {
			resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: version})
		}
	case *kmsg.MetadataResponse:
		resp.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 1, Host: s.host, Port: s.port}}
		resp.ClusterID = kmsg.StringPtr("stubBroker")
		resp.ControllerID = 1
		for _, t := range req.(*kmsg.MetadataRequest).Topics {
			resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{Topic: t.Topic,
				Partitions: []kmsg.MetadataResponseTopicPartition{{Leader: 1, Replicas: []int32{1}, ISR: []int32{1}}}})
		}
	case *kmsg.InitProducerIDResponse:
		resp.ProducerID = 1
	case *kmsg.ListOffsetsResponse:
		for _, t := range req.(*kmsg.ListOffsetsRequest).Topics {
			resp.Topics = append(resp.Topics, kmsg.ListOffsetsResponseTopic{Topic: t.Topic,
				Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: s.endOffset(t.Topic)}}})
		}
	case *kmsg.DescribeConfigsResponse:
		for _, r := range req.(*kmsg.DescribeConfigsRequest).Resources {
			resp.Resources = append(resp.Resources, kmsg.DescribeConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName})
		}
	case *kmsg.ProduceResponse:
		s.produced(req.(*kmsg.ProduceRequest), resp)
	}
	return resp
}

func (s *stubBroker) endOffset(topic string) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ends[topic]
}

func (s *stubBroker) produced(req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for _, t := range req.Topics {
		out := kmsg.ProduceResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			h, _ := batch.ParseHeader(p.Records)
			out.Partitions = append(out.Partitions, kmsg.ProduceResponseTopicPartition{Partition: p.Partition, BaseOffset: s.ends[t.Topic]})
			s.ends[t.Topic] += int64(h.Count)
			if s.received.Batches == 0 {
				s.received.First = now
				s.received.FirstLen = int64(len(p.Records))
			}
			if age := now.Sub(time.UnixMilli(h.BaseTimestamp)); age < backlogAge/2 {
				s.received.Fresh = append(s.received.Fresh, age.Seconds())
			}
			s.received.Batches++
			s.received.Last = now
			s.received.Stored += int64(len(p.Records))
			s.received.Records += int64(h.Count)
		}
		resp.Topics = append(resp.Topics, out)
	}
}

// bytesPerSecond returns the throughput between the first and the last batch.
func (s brokerStats) bytesPerSecond() float64 {
	return float64(s.Stored-s.FirstLen) / s.Last.Sub(s.First).Seconds()
}
