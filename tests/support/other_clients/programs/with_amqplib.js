// Publish and subscribe with a queue that is neither durable nor exclusive, in a plain reconnect loop.
const amqp = require("amqplib");
const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { ACCOUNT, PASSWORD, PORT, VHOST, NAME, ROLE, RECEIVED } = process.env;

async function work(connection) {
  const channel = await connection.createChannel();
  const closed = new Promise((resolve) => channel.on("close", resolve).on("error", console.error));
  await channel.assertExchange("amqplib", "fanout", { durable: false });
  while (ROLE === "publisher") {
    channel.publish("amqplib", "", Buffer.from(`${NAME} ${Date.now() / 1000}`));
    await sleep(300);
  }
  const { queue } = await channel.assertQueue(`amqplib.${NAME}`, { durable: false });
  await channel.bindQueue(queue, "amqplib", "");
  await channel.consume(queue, (message) => message && appendFileSync(RECEIVED, `${message.content}\n`), { noAck: true });
  await closed;
}

async function main() {
  for (;;) {
    try {
      const connection = await amqp.connect(`amqp://${ACCOUNT}:${PASSWORD}@127.0.0.1:${PORT}/${VHOST}`);
      await work(connection.on("error", console.error)).finally(() => connection.close());
    } catch (error) {
      console.error(error.message);
    }
    await sleep(1000);
  }
}

main();
