// A server with node:http and node:http2. See README.md.
import { createReadStream, createWriteStream } from "node:fs";
import http from "node:http";
import http2 from "node:http2";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { setTimeout } from "node:timers/promises";

const [directory, http1Port, http2Port] = process.argv.slice(2);

/** @param {AsyncIterable<Buffer>} chunks */
async function* slowly(chunks) {
  for await (const chunk of chunks) {
    yield chunk;
    await setTimeout(chunk.length / 2000);
  }
}

/**
 * @param {http.IncomingMessage | http2.Http2ServerRequest} request
 * @param {http.ServerResponse | http2.Http2ServerResponse} response
 */
async function handle(request, response) {
  const [, pace, name] = request.url.split("/");
  const path = join(directory, name);
  const steps = pace === "slow" ? [slowly] : [];
  try {
    if (request.method === "PUT") {
      await pipeline(request, ...steps, createWriteStream(path));
      response.end();
    } else {
      await pipeline(createReadStream(path), ...steps, response);
    }
  } catch (error) {
    console.error(request.url, error);
    response.destroy();
  }
}

http.createServer(handle).listen(Number(http1Port), "127.0.0.1");
http2.createServer(handle).listen(Number(http2Port), "127.0.0.1");
