package main

import (
	"fmt"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

func startPaho(publishAt, subscribeAt, topic string) (publish, error) {
	subscriber, err := connectPaho(subscribeAt, topic+"-subscriber")
	if err != nil {
		return nil, err
	}
	if token := subscriber.Subscribe(topic, 2, nil); token.Wait() && token.Error() != nil {
		return nil, token.Error()
	}
	publisher, err := connectPaho(publishAt, topic)
	return func(topic string, qos byte, reading string) error {
		token := publisher.Publish(topic, qos, false, reading)
		go func() {
			if token.Wait(); token.Error() != nil {
				fmt.Println("rejected", reading, token.Error())
				return
			}
			fmt.Println("acked", reading)
		}()
		return nil
	}, err
}

func connectPaho(address, id string) (mqtt.Client, error) {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID(id).SetCleanSession(false).
		SetKeepAlive(keepAlive * time.Second).SetPingTimeout(keepAlive * time.Second).SetConnectTimeout(keepAlive * time.Second).
		SetMaxReconnectInterval(time.Second).
		SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) { fmt.Println("got", string(m.Payload())) }))
	token := client.Connect()
	token.Wait()
	return client, token.Error()
}
