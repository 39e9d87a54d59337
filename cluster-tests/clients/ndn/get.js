// Reads a file with NDNts, and checks the digest of each packet: node get.js NODE metadata|prefix NAME FILE
"use strict";

const { writeFile } = require("node:fs/promises");

async function main([node, discovery, name, file]) {
  const { Version } = await import("@ndn/naming-convention2");
  const { UdpTransport } = await import("@ndn/node-transport");
  const { Name, digestSigning: verifier } = await import("@ndn/packet");
  const { retrieveMetadata } = await import("@ndn/rdr");
  const { discoverVersion, fetch } = await import("@ndn/segmented-object");

  await UdpTransport.createFace({}, node, 6363);
  const cOpts = { retx: 2, verifier };
  const version =
    discovery === "metadata"
      ? (await retrieveMetadata(new Name(name), cOpts)).name
      : await discoverVersion(new Name(name), { cOpts });
  // Throws if JavaScript cannot read the number.
  console.log(version.at(-1).as(Version));
  await writeFile(file, await fetch(version, { verifier }));
}

main(process.argv.slice(2)).then(
  () => process.exit(0),
  error => {
    console.error(error);
    process.exit(1);
  },
);
