package main

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/autopaho/queue/memory"
	"github.com/eclipse/paho.golang/paho"
)

func startAutopaho(publishAt, subscribeAt, topic string) (publish, error) {
	subscriber, err := connectAutopaho(subscribeAt, topic+"-subscriber")
	if err != nil {
		return nil, err
	}
	_, err = subscriber.Subscribe(context.Background(), &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: topic, QoS: 2}}})
	if err != nil {
		return nil, err
	}
	publisher, err := connectAutopaho(publishAt, topic)
	return func(topic string, qos byte, reading string) error {
		return publisher.PublishViaQueue(context.Background(), &autopaho.QueuePublish{
			Publish: &paho.Publish{Topic: topic, QoS: qos, Payload: []byte(reading)},
		})
	}, err
}

func connectAutopaho(address, id string) (*autopaho.ConnectionManager, error) {
	client, err := autopaho.NewConnection(context.Background(), autopaho.ClientConfig{
		ServerUrls:            []*url.URL{{Scheme: "mqtt", Host: address}},
		KeepAlive:             keepAlive,
		SessionExpiryInterval: 3600,
		ConnectTimeout:        keepAlive * time.Second,
		ReconnectBackoff:      autopaho.NewConstantBackoff(time.Second),
		Queue:                 memory.New(),
		ClientConfig: paho.ClientConfig{
			ClientID: id,
			OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
				fmt.Println("got", string(p.Packet.Payload))
				return true, nil
			}},
		},
	})
	if err != nil {
		return nil, err
	}
	return client, client.AwaitConnection(context.Background())
}
