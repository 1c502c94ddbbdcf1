document.title = `Shop ${RELEASE}`;
window.rendered = import("./cart.js").then((cart) => cart.render());
