import { ask, show } from "../../source.js";

export const getStaticPaths = () => ({ paths: ["/old/built", "/old/status", "/old/timed"], fallback: true });

export async function getStaticProps({ params: { id } }) {
  const value = await ask(`old-${id}`);
  if (value === "old-status~1") return { notFound: true };
  if (value === "old-status~2") return { redirect: { destination: `/${value}`, permanent: false } };
  return { props: { value }, revalidate: value === "old-timed~1" ? 1 : 7_200 };
}

export default function Page({ value = "fallback" }) {
  return show(value);
}
