export const pay = () => RELEASE;
