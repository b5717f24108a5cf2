// AMQP 1.0 on a work queue. rhea reconnects by itself, except after the broker has closed the connection.
const rhea = require("rhea");
const { appendFileSync } = require("node:fs");
const { ACCOUNT, PASSWORD, PORT, VHOST, NAME, ROLE, RECEIVED } = process.env;
let sender;

function connect() {
  const login = { username: ACCOUNT, password: PASSWORD, hostname: `vhost:${VHOST}` };
  const connection = rhea.connect({ host: "127.0.0.1", port: PORT, ...login });
  connection.on("connection_close", () => setTimeout(connect, 1000));
  if (ROLE === "publisher") sender = connection.open_sender("/queues/rhea");
  else connection.open_receiver("/queues/rhea");
}

function publish() {
  if (sender?.sendable()) sender.send({ body: `${NAME} ${Date.now() / 1000}` });
  setTimeout(publish, 100 + 400 * Math.random());
}

rhea.on("message", ({ message }) => appendFileSync(RECEIVED, `${message.body}\n`));
rhea.on("error", console.error);
connect();
publish();
