package main

import (
	"context"
	"fmt"
	"math"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/admin/tail/tailtest"
	"cistern/agent/admin/topics"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader/logtest"
)

// topics returns a browser for the readings of the hour before the plant was started.
func (p *plant) topics() *topics.Browser {
	const interval, readings = 10 * time.Second, 360
	log := &logtest.Log{}
	online := tailtest.Retained{}
	for press := 1; press <= 6; press++ {
		topic := fmt.Sprintf("bremen/line%d/press%d/status", (press+1)/2, press)
		online[topic] = &record.Message{Topic: topic, Payload: []byte("online"), Time: p.started.Add(-76 * time.Hour)}
	}
	for n := range readings {
		at := p.started.Add(time.Duration(n+1-readings) * interval).UnixMilli()
		for press := 1; press <= 6; press++ {
			x := float64(n + 40*press)
			value := fmt.Sprintf(`{"celsius":%.1f,"motor":{"rpm":%.0f,"running":true},"batch":"B-%d"}`, 61+7*math.Sin(x/31)+1.2*math.Sin(x/3.1), 1450+20*math.Sin(x/9), 2041+n/90)
			log.Append(logtest.Record(at, fmt.Sprintf("bremen/line%d/press%d/temp", (press+1)/2, press), value))
		}
	}
	return topics.New(topics.Config{Retained: online, Stored: func(context.Context, string) ([]*tail.Range, error) {
		return []*tail.Range{{Log: log, Partition: metadata.PartitionID{Stream: "mqtt"}, End: log.HighWatermark()}}, nil
	}})
}
